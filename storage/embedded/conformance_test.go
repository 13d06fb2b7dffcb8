package embedded_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/goleak"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/storagetest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// target returns a target that opens each store in its own directory. With a small tail,
// every test runs through many checkpoints.
func target(t *testing.T, o embedded.Options, where func(tb testing.TB) (vfs.FS, string)) storagetest.Target {
	t.Helper()
	return storagetest.Target{
		Name: "embedded", Durable: true, Seed: seeds.One(t), Steps: tier.Size(600, 3000),
		New: func(tb testing.TB) func(testing.TB) storage.Store {
			tb.Helper()
			o := o
			o.FS, o.Dir = where(tb)
			o.Shards = storagetest.Shards
			o.Orders = storagetest.Orders()
			return func(tb testing.TB) storage.Store {
				tb.Helper()
				s, err := embedded.Open(tb.Context(), o)
				if err != nil {
					tb.Fatalf("open: %v", err)
				}
				return s
			}
		},
	}
}

func TestConformanceMem(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]embedded.Options{
		"Default":    {CacheBytes: 1 << 20},
		"Checkpoint": {CacheBytes: 1 << 20, TailBytes: 2 << 10, GrowBytes: 1 << 10},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			storagetest.Run(t, target(t, o, func(testing.TB) (vfs.FS, string) { return vfs.NewMem(), "/data" }))
		})
	}
}
