package states

import (
	"errors"
	"log/slog"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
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
