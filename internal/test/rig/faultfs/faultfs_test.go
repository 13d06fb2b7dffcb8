package faultfs_test

import (
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
)

// A failed sync loses the pages of only one file. If Create replaces that file, the new file can
// be synced.
func TestFailedSyncEndsWithItsFile(t *testing.T) {
	t.Parallel()
	disk, failures := vfs.NewCrashableMem(), 1
	fs := faultfs.Wrap(disk, func(op, _ string) error {
		if op == "sync" && failures > 0 {
			failures--
			return faultfs.ErrLost
		}
		return nil
	})
	for attempt, want := range []int64{0, 4} {
		f, err := fs.Create("/file", vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.Write([]byte("text"))
		_ = f.Sync() // This sync fails in the first iteration.
		dir, opened := disk.OpenDir("/")
		if err = errors.Join(err, opened, f.Sync(), f.Close()); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(dir.Sync(), dir.Close()); err != nil {
			t.Fatal(err)
		}
		info, err := disk.CrashClone(vfs.CrashCloneCfg{}).Stat("/file")
		if err != nil {
			t.Fatal(err)
		}
		if info.Size() != want {
			t.Errorf("after attempt %d a crash leaves %d bytes, want %d", attempt+1, info.Size(), want)
		}
	}
}
