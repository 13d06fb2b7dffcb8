package files_test

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

func TestUnknownSpaceIsLogged(t *testing.T) {
	t.Parallel()
	var log strings.Builder
	space := files.NewSpace(vfs.NewMem(), "data", 0, slog.New(slog.NewTextHandler(&log, nil)))
	for range 2 {
		if err := space.Check(1<<30, files.ForCommits); err != nil {
			t.Fatal(err)
		}
	}
	if strings.Count(log.String(), "cannot measure the free disk space") != 1 {
		t.Errorf("want one warning, got %q", log.String())
	}
}

// smallDisk is a disk of 800 MiB on which only the ballast and the field used take space.
type smallDisk struct {
	vfs.FS

	used uint64
}

const (
	mib         = 1 << 20
	diskBytes   = 800 * mib
	ballastSize = 50 * mib
)

func (d *smallDisk) hasBallast() bool {
	_, err := d.Stat(files.BallastFile)
	return err == nil
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	free := diskBytes - d.used
	if d.hasBallast() {
		free -= ballastSize
	}
	return vfs.DiskUsage{AvailBytes: free, TotalBytes: diskBytes}, nil
}

func TestBallastIsOnlyForFreeingTheDisk(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		disk := &smallDisk{FS: vfs.NewMem()}
		space := files.NewSpace(disk, "", 0, slog.New(slog.DiscardHandler))
		for _, stage := range []struct {
			usedMiB                   uint64
			commits, deletes, ballast bool
		}{
			{0, true, true, true},
			{700, false, true, true},
			{750, false, true, false},
			{790, false, false, false},
			{690, true, true, false}, // the ballast would make the disk full again
			{600, true, true, true},
		} {
			disk.used = stage.usedMiB * mib
			time.Sleep(time.Second)
			commits := space.Check(0, files.ForCommits) == nil
			space.KeepBallast()
			deletes := space.Borrow(0, files.ForDeletions) == nil
			if commits != stage.commits || deletes != stage.deletes || disk.hasBallast() != stage.ballast {
				t.Errorf("want %+v, got %t, %t and %t", stage, commits, deletes, disk.hasBallast())
			}
		}
	})
}
