package journal_test

import (
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/journal"
)

const frameSize = 100

// commit appends and syncs n frames.
func (r *rig) commit(n int) {
	r.Helper()
	for range n {
		r.check(r.journal.Write(make([]byte, frameSize)))
		r.check(r.journal.Sync())
	}
}

// restart continues in a file that is published with one frame, as a recovery does.
func (r *rig) restart(number uint64) {
	r.Helper()
	r.check(r.journal.Close())
	next, err := r.directory.Begin(journal.Header{Rewritten: true, Number: number, First: 1}, -1)
	r.check(err)
	r.check(next.Write(make([]byte, frameSize)))
	r.check(next.Publish())
	r.journal = next
}

// killed returns a copy of the disk with all unsynced writes.
func (r *rig) killed() vfs.FS {
	return r.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1))})
}

// wantLoss removes the last n frames from a copy of the disk, and checks that a replay notices.
func (r *rig) wantLoss(disk vfs.FS, n int64) {
	r.Helper()
	r.check(replay(disk))
	path := r.journal.File().Path
	rest, err := files.Read(disk, path, r.journal.Offset()-n*frameSize)
	r.check(err)
	r.check(files.WriteSynced(disk, path, rest))
	if err := replay(disk); !errors.Is(err, files.ErrCorrupt) {
		r.Errorf("without the last %d frames: %v, want ErrCorrupt", n, err)
	}
}

// replay reads the last file of a journal.
func replay(disk vfs.FS) error {
	directory := &journal.Directory{Dir: "/", FS: disk}
	all, err := directory.Files()
	if err != nil {
		return err
	}
	last := all[len(all)-1]
	data, err := files.Read(disk, last.Path, -1)
	if err != nil {
		return err
	}
	_, _, err = directory.Frames(last, data, 0, func(uint64, int64, []byte) error { return nil })
	return err
}

func TestLostEndIsNoticed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		r.commit(7)
		for range 20 {
			r.commit(1)
			r.wantLoss(r.killed(), 8)
		}
		for range 2 {
			r.commit(1)
			bubble.Pass(100 * time.Millisecond)
			r.wantLoss(r.killed(), 1)
		}

		r.restart(2)
		r.wantLoss(r.disk.CrashClone(vfs.CrashCloneCfg{}), 1)

		r.check(r.journal.Rotate())
		r.commit(1)
		r.check(r.journal.Close())
		r.wantLoss(r.killed(), 1)
		r.check(r.disk.Remove(r.journal.File().Path))
		if err := replay(r.disk); !errors.Is(err, files.ErrCorrupt) {
			t.Errorf("without the last file: %v, want ErrCorrupt", err)
		}
		r.begin(4)
	})
}

// TestPowerCutIsNoLoss cuts the power before every operation, and after a failed sync.
func TestPowerCutIsNoLoss(t *testing.T) {
	t.Parallel()
	rng := rand.New(rand.NewPCG(seeds.One(t), 1))
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		var syncErr error
		r.intercept(func(op, path string) error {
			for range 10 {
				if err := replay(r.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng})); err != nil {
					t.Errorf("before %s %s: %v", op, path, err)
				}
			}
			if op == "sync" {
				return syncErr
			}
			return nil
		})
		for range 3 {
			r.commit(9)
			r.check(r.journal.Rotate(make([]byte, frameSize)))
			r.directory.Drop(r.journal.Number())
			r.check(r.journal.Write(make([]byte, frameSize)))
			syncErr = faultfs.ErrLost
			if r.journal.Sync() == nil {
				t.Fatal("the sync did not fail")
			}
			syncErr = nil
			r.restart(r.journal.Number() + 1)
		}
	})
}

// TestOutdatedEndIsNoLoss leaves the record behind, as a release that does not know it would.
func TestOutdatedEndIsNoLoss(t *testing.T) {
	t.Parallel()
	r := newRig(t)
	r.commit(16)
	record, err := files.Read(r.disk, journal.EndFile, -1)
	r.check(err)
	for _, number := range []uint64{1, 2} {
		r.restart(number)
		r.check(files.WriteSynced(r.disk, journal.EndFile, record))
		r.check(replay(r.disk))
	}
	for i := range record {
		torn := append(record[:i:i], strings.Repeat("\xff", len(record)-i)...)
		r.check(files.WriteSynced(r.disk, journal.EndFile, torn))
		r.check(replay(r.disk))
	}
}

func TestEndCostsCommitsLittle(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		ops := map[string]int{}
		r.intercept(func(op, path string) error {
			ops[op]++
			if op == "write" && strings.HasSuffix(path, journal.EndFile) {
				return faultfs.ErrShort // must not fail the commit
			}
			return nil
		})
		r.commit(80)
		bubble.Pass(time.Hour)
		if ops["sync"] != 80 || ops["write"] != 90 {
			t.Errorf("80 commits took %v, want 80 syncs and 90 writes", ops)
		}
	})
}
