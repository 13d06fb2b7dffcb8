package journal_test

import (
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage/internal/journal"
)

// rig is a journal on a disk whose operations a test can intercept.
type rig struct {
	*testing.T
	disk      *vfs.MemFS
	before    atomic.Pointer[func(op, path string) error] // see intercept
	directory *journal.Directory
	journal   *journal.Journal
}

// intercept sets the function for faultfs.Wrap, which the journal's timer may call at any time.
func (r *rig) intercept(before func(op, path string) error) { r.before.Store(&before) }

// newRig returns a journal whose only file has the number 1.
func newRig(t *testing.T) *rig {
	t.Helper()
	r := &rig{T: t, disk: vfs.NewCrashableMem()}
	r.directory = &journal.Directory{Dir: "/", FS: faultfs.Wrap(r.disk, func(op, path string) error {
		if before := r.before.Load(); before != nil {
			return (*before)(op, path)
		}
		return nil
	})}
	r.begin(1)
	t.Cleanup(func() { r.check(r.journal.Close()) })
	return r
}

func (r *rig) check(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// begin publishes a new file, as a recovery does.
func (r *rig) begin(number uint64) {
	r.Helper()
	next, err := r.directory.Begin(journal.Header{Number: number, First: 1}, -1)
	r.check(err)
	r.check(next.Publish())
	r.journal = next
}

// filesAfterPowerCut returns the numbers of the files that a power cut would leave.
func (r *rig) filesAfterPowerCut() (numbers []uint64) {
	r.Helper()
	all, err := (&journal.Directory{Dir: "/", FS: r.disk.CrashClone(vfs.CrashCloneCfg{})}).Files()
	r.check(err)
	for _, f := range all {
		numbers = append(numbers, f.Number)
	}
	return numbers
}

func TestDroppedFileIsReused(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	const size = 1000
	for range 3 {
		frame := make([]byte, size)
		r.check(r.journal.Write(frame))
		r.check(r.journal.Sync())
		r.check(r.journal.Rotate())
		r.directory.Drop(r.journal.Number())
	}
	r.check(r.journal.Rotate())
	info, err := r.disk.Stat(r.journal.File().Path)
	r.check(err)
	if info.Size() < size {
		t.Errorf("the new file has %d bytes, so it does not have the blocks of a dropped file", info.Size())
	}
}

func TestFileWithFailedSyncIsNotReused(t *testing.T) {
	t.Parallel()
	for name, reopen := range map[string]bool{"same directory": false, "reopened directory": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t)
			r.intercept(func(string, string) error { return faultfs.ErrLost })
			if err := r.journal.Sync(); err == nil {
				t.Fatal("the sync did not fail")
			}
			r.before.Store(nil)
			r.check(r.journal.Close())
			if reopen {
				r.directory = &journal.Directory{Dir: "/", FS: r.directory.FS}
			}
			r.begin(2)
			r.directory.Drop(2)
			r.check(r.journal.Rotate())
			if got, want := r.filesAfterPowerCut(), []uint64{2, 3}; !slices.Equal(got, want) {
				t.Errorf("the files are %v, want %v", got, want)
			}
		})
	}
}

// TestDropWhileSpareIsTaken drops a file just before a rotation renames the spare file. The drop
// does not become durable, so the rotation must not overwrite the dropped file.
func TestDropWhileSpareIsTaken(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.check(r.journal.Rotate())
	r.check(r.journal.Rotate())
	r.directory.Drop(2)
	dropped := false
	var got []uint64
	r.intercept(func(op, path string) error {
		switch {
		case op == "rename" && strings.HasSuffix(path, "next.tmp"):
			r.directory.Drop(3)
			dropped = true
		case op == "rename" && strings.HasSuffix(path, journal.FileName(4)):
			got = r.filesAfterPowerCut()
		case op == "sync" && path == "/" && !dropped:
			return errors.New("input/output error")
		}
		return nil
	})
	r.check(r.journal.Rotate())
	if want := []uint64{2, 3}; !dropped || !slices.Equal(got, want) {
		t.Errorf("the files are %v, want %v; the spare file was taken: %t", got, want, dropped)
	}
}
