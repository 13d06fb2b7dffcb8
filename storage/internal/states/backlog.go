package states

import (
	"math"
	"runtime"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/storage/internal/files"
	"github.com/quern-io/quern/storage/internal/throttle"
)

// This file keeps the writes and the background work in balance. Writes must stop if level 0 gets too deep, or if
// the active tail overflows during a checkpoint. DB.Pace slows them down well before either happens.

const (
	// Writes have firstPace at l0PacedSublevels. Every two further sublevels halve their rate, so that it settles
	// at whatever the disk can take. A steeper curve would overshoot during each long compaction.
	l0PacedSublevels = 10
	firstPace        = 2 * time.Millisecond
	// l0MaxSublevels is the number of level-0 sublevels at which a checkpoint waits for compactions.
	l0MaxSublevels = 36
	// Once the active tail is full, another tail must take overflowFactor times as long as the current checkpoint has
	// taken so far. That room then lasts for a checkpoint that is e³, or 20, times slower than the writes were.
	overflowFactor = 3

	// Pebble starts another concurrent compaction for each sublevelsPerCompaction, within compactionsFor.
	sublevelsPerCompaction = 5
	maxCompactions         = 8
	// Each concurrent compaction needs this much free disk space, and this much of Options.TailBytes, which
	// stands for the size of the memory.
	compactionSpace, compactionTail = 1 << 30, 2 << 20
)

// backlog is the checkpointer's latest measurement. Writers cannot ask Pebble, whose metrics wait for the disk.
type backlog struct {
	sublevels atomic.Int32
	bytes     atomic.Int64
	// compactions limits the concurrent compactions. It is 0 before the first measurement.
	compactions atomic.Int32
}

// measureBacklog must be called after each flush or compaction.
func (d *DB) measureBacklog() {
	m := d.pebble.Metrics()
	d.backlog.sublevels.Store(m.Levels[0].Sublevels)
	d.backlog.bytes.Store(int64(m.Compact.EstimatedDebt))
	d.backlog.compactions.Store(d.o.compactionsFor(runtime.GOMAXPROCS(0)))
}

// compactionsFor returns how many compactions may run at once on the given number of processors.
func (o *Options) compactionsFor(processors int) int32 {
	n := min(int64(processors/2+1), o.TailBytes/compactionTail, maxCompactions)
	if n <= 1 || o.Archive {
		return 1
	}
	if usage, err := o.FS.GetDiskUsage(o.Dir); err == nil {
		n = min(n, int64(usage.AvailBytes/compactionSpace))
	}
	return int32(max(n, 1))
}

// Backlog estimates the bytes that compactions have yet to rewrite. It does not block.
func (d *DB) Backlog() int64 { return d.backlog.bytes.Load() }

// Pace returns the pace that the store's writes should keep. It does not block.
func (d *DB) Pace() throttle.Pace {
	var pace float64
	if over := min(d.backlog.sublevels.Load(), l0MaxSublevels) - l0PacedSublevels; over >= 0 {
		pace = float64(firstPace) * math.Exp2(float64(over)/2)
	}
	if t, full := d.tails.Load(), d.o.TailBytes; t.frozen != nil && full > 0 && t.active.Bytes() >= full {
		taken := min(time.Since(t.frozen.since), time.Minute) // so that the result cannot overflow
		pace = max(pace, overflowFactor*float64(taken)*throttle.PaceBytes/float64(max(full, minChunkSize)))
	}
	// An archive is deep on purpose, and no delay helps work that fails.
	if pace == 0 || d.o.Archive || d.lastCheckpointError() != nil {
		return 0
	}
	return throttle.Pace(pace)
}

// awaitCompactions waits while Pebble's level 0 has too many sublevels.
func (d *DB) awaitCompactions() error {
	for d.measureBacklog(); d.backlog.sublevels.Load() >= l0MaxSublevels; d.measureBacklog() {
		select {
		case <-d.compacted:
		case <-d.stop:
			return files.ErrStopped
		}
	}
	return nil
}

// awaitMeasuring keeps the backlog current until it receives from event. It returns false if the DB ends first.
func (d *DB) awaitMeasuring(event <-chan struct{}) bool {
	for {
		select {
		case <-event:
			return true
		case <-d.compacted:
			d.measureBacklog()
		case <-d.stop:
			return false
		}
	}
}
