package files_test

import (
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// TestMakeDirSurvivesAPowerCut checks that the directories that MakeDir creates survive a power
// failure, even if another program created part of the path without syncing it.
func TestMakeDirSurvivesAPowerCut(t *testing.T) {
	t.Parallel()
	const dir = "/var/lib/quern"
	for _, existing := range []string{"/", "/var/lib", dir} {
		disk := vfs.NewCrashableMem()
		if err := disk.MkdirAll(existing, 0o750); err != nil {
			t.Fatal(err)
		}
		if err := files.MakeDir(disk, dir); err != nil {
			t.Fatal(err)
		}
		if _, err := disk.CrashClone(vfs.CrashCloneCfg{}).Stat(dir); err != nil {
			t.Errorf("if %s existed before: %v", existing, err)
		}
	}
}
