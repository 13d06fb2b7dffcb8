package states

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/internal/files"
)

// This file keeps a compaction that does not fit on the disk from blocking the store.
//
// A compaction frees its input only at its end, so it can need more space than is free. It then fails, and Pebble
// deletes its output and repeats it at once [source: compaction.go, compact]. Left alone, it would keep the disk
// full to the last byte, and the log could not take the deletions that make the compaction small. So it fails
// before the space is gone, returns that space without a delay, and rests before the next try.

// crampedRest is the pause after a compaction has run out of space.
const crampedRest = time.Second

// A compactionGate decides when compactions may write.
type compactionGate struct {
	// started and stop are those of the DB, and claim is Options.Claim.
	started, stop <-chan struct{}
	claim         func(n int64) error
	// exhausted is set from a failure for lack of space until the next compaction rests.
	exhausted atomic.Bool
}

// await blocks until a compaction may create a table. None may do so before the store has opened all its files:
// on a full disk, it would take the space that the store needs for them, and its failure would also fail Pin.
func (g *compactionGate) await() error {
	select {
	case <-g.started:
	case <-g.stop:
		return files.ErrStopped
	}
	if g.exhausted.Swap(false) && !wake.After(crampedRest, g.stop) {
		return files.ErrStopped
	}
	return nil
}

// note returns err, and remembers whether it means that the disk is full.
func (g *compactionGate) note(err error) error {
	if files.IsFull(err) {
		g.exhausted.Store(true)
	}
	return err
}

// A claimingTable is a table that a compaction is writing.
type claimingTable struct {
	vfs.File

	gate *compactionGate
}

func (f claimingTable) Write(p []byte) (int, error) {
	if f.gate.claim != nil {
		if err := f.gate.claim(int64(len(p))); err != nil {
			return 0, f.gate.note(err)
		}
	}
	n, err := f.File.Write(p)
	return n, f.gate.note(err)
}
