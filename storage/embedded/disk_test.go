//go:build system

package embedded_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/storagetest"
)

func TestConformanceDisk(t *testing.T) {
	t.Parallel()
	tg := target(t, embedded.Options{CacheBytes: 1 << 20, TailBytes: 64 << 10}, func(tb testing.TB) (vfs.FS, string) {
		tb.Helper()
		return nil, tb.TempDir()
	})
	tg.Steps = 300
	storagetest.Run(t, tg)
}
