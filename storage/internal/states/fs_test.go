package states

import (
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// crampedFS has no room for the tables of compactions.
type crampedFS struct {
	vfs.FS

	refused atomic.Int32
}

func (f *crampedFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if c == compactionWrites {
		f.refused.Add(1)
		return nil, syscall.ENOSPC
	}
	return f.FS.Create(name, c)
}

// TestCompactionsWaitForStart opens a database until the tables of the openings need a compaction.
func TestCompactionsWaitForStart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const openings = 8
		fs := &crampedFS{FS: vfs.NewMem()}
		for i := range openings {
			d := New(Options{
				FS: fs, Dir: "/states", TailBytes: 4 << 10, Logger: slog.New(slog.DiscardHandler),
				Spare: func() error { return nil }, Failed: func(error) {},
			})
			if err := d.Open(); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			err := d.Pin()
			if i == openings-1 {
				d.Start(NewTail(1))
				time.Sleep(time.Second)
			}
			d.Halt()
			if err := errors.Join(err, d.Close()); err != nil {
				t.Fatalf("opening %d: %v", i, err)
			}
		}
		if fs.refused.Load() == 0 {
			t.Error("no compaction has begun after Start")
		}
	})
}

// A power failure may keep the removal of a file, and lose the creation of another before it.
func TestAMarkerIsRemovedOnlyOnceItsSuccessorIsDurable(t *testing.T) {
	t.Parallel()
	disk := vfs.NewCrashableMem()
	removed := 0
	fs := errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpRemove && strings.Contains(op.Path, "marker.manifest") {
			removed++
			durable, err := disk.CrashClone(vfs.CrashCloneCfg{}).List("/states")
			if strings.Count(strings.Join(durable, " "), "marker.manifest") < 2 {
				t.Errorf("%s is removed, but the durable files are %v, %v", op.Path, durable, err)
			}
		}
		return nil
	}))
	for range 2 {
		d := New(Options{
			FS: fs, Dir: "/states", TailBytes: 4 << 10, Logger: slog.New(slog.DiscardHandler),
			Spare: func() error { return nil }, Failed: func(error) {},
		})
		if err := d.Open(); err != nil {
			t.Fatal(err)
		}
		err := d.Pin()
		d.Halt()
		if err := errors.Join(err, d.Close()); err != nil {
			t.Fatal(err)
		}
	}
	if removed == 0 {
		t.Error("no marker was removed")
	}
}
