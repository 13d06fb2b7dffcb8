package states

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage"
)

// The reads of a list run in order, on the caller's goroutine. If one of them has waited for the disk, helpers run the
// next ones concurrently, and the caller passes on their records in order. The helpers share one snapshot, so each read
// still sees all that the earlier ones have seen.
//
// It would not be enough to load the blocks, because a full cache evicts a new block almost at once [source: clockpro.go,
// coldTarget].

const (
	// helperCost is about the CPU time that a helper adds to a read. A wait pays for one read ahead for each
	// helperCost, so a list that is mostly cached wastes no more time than it has waited.
	helperCost = 8 * time.Microsecond
	// minWait is less than a disk takes for a read, and copyTime is more than the page cache takes for each byte.
	minWait, copyTime = 64 * time.Microsecond, 2 * time.Nanosecond

	// One wait leads to at most aheadReads reads, and to aheadRecords records of each range. Pebble reads ahead within
	// a longer range. The helpers keep at most aheadBytes.
	aheadReads, aheadRecords, aheadBytes = 256, 256, 4 << 20

	// minAhead is the least number of reads that are worth helpers. The load of one grain has fewer.
	minAhead = 4

	// listHelpers and maxHelpers limit the helpers of one list and of the process. Each occupies a thread while it waits.
	listHelpers, maxHelpers = 64, 128
)

// helpers is the number of helpers in the process. While it is at its limit, other lists do not read ahead.
var helpers atomic.Int32

// diskTimer estimates how long one iterator waits for the disk.
type diskTimer struct{ total time.Duration }

// lap returns the wait since its last call.
func (t *diskTimer) lap(it *pebble.Iterator) time.Duration {
	s := it.Stats().InternalStats
	before := t.total
	t.total = s.BlockReadDuration - time.Duration(s.BlockBytes-s.BlockBytesInCache)*copyTime
	return t.total - before
}

// waitHistory holds how long the helpers of the latest lists have waited. That pays for reading the next list of the
// same sort ahead from its start, which saves one of its two waits.
type waitHistory struct {
	keys   [64]atomic.Int64 // by shard, modulo the length
	ranges atomic.Int64
}

// readAhead follows the reads of one list.
type readAhead struct {
	length  int
	end     int           // helpers have already tried the reads before this one
	credit  time.Duration // the waits that no helpers have followed yet
	history *atomic.Int64 // an element of waitHistory, or nil
}

// recall takes the credit of the latest list of the same sort.
func (a *readAhead) recall(history *atomic.Int64) {
	a.history = history
	if a.length >= minAhead && history.Load() != 0 {
		a.credit = time.Duration(history.Swap(0))
	}
}

// note takes the time for which a read has waited.
func (a *readAhead) note(waited time.Duration) {
	if waited >= minWait {
		a.credit += waited
	}
}

// due reports whether helpers should run the reads from the given one on.
func (a *readAhead) due(first int) bool {
	return a.credit > 0 && first >= a.end && a.length-first >= minAhead
}

// run lets helpers run the reads from first on, passes their records to found, and returns the first read that is left
// to the caller. That must continue with new tails and a new iterator. probe describes any read of the list.
func (a *readAhead) run(ctx context.Context, d *DB, first int, probe func(i int) storage.Probe, found func(i int, key, value []byte)) int {
	o := overlap{reads: make([]overlappedRead, min(a.length-first, int(min(a.credit/helperCost, aheadReads))))}
	for n := range o.reads {
		o.reads[n].probe = probe(first + n)
	}
	o.run(ctx, d)
	a.end = first + min(int(o.next.Load()), len(o.reads))
	a.credit = time.Duration(o.waited.Load())
	if a.history != nil {
		a.history.Store(int64(a.credit))
	}
	for n, read := range o.reads {
		if !read.complete {
			return first + n
		}
		for _, r := range read.records {
			found(first+n, r.Key, r.Value)
		}
	}
	return a.end
}

// overlap runs some reads concurrently.
type overlap struct {
	reads  []overlappedRead
	next   atomic.Int64 // the first read that no helper has taken
	bytes  atomic.Int64 // of the records that have been read
	waited atomic.Int64 // the sum of the waits for the disk
}

type overlappedRead struct {
	probe   storage.Probe
	records []storage.Record
	// complete is false if the read has failed, has found too much, or has not run. The caller then repeats it, and
	// meets any error itself.
	complete bool
}

func (o *overlap) run(ctx context.Context, d *DB) {
	if d.base == nil {
		past, err := d.isolate()
		if err != nil {
			return
		}
		defer func() { _ = past.endIsolation() }() // its own iterator has read nothing
		d = past
	}
	var all sync.WaitGroup
	for range min(len(o.reads), listHelpers) {
		if helpers.Add(1) > maxHelpers {
			helpers.Add(-1)
			break
		}
		all.Go(func() {
			defer helpers.Add(-1)
			o.help(ctx, d)
		})
	}
	all.Wait()
}

func (o *overlap) help(ctx context.Context, d *DB) {
	for o.bytes.Load() < aheadBytes {
		i := int(o.next.Add(1)) - 1
		if i >= len(o.reads) {
			return
		}
		o.read(ctx, d, &o.reads[i])
	}
}

func (o *overlap) read(ctx context.Context, d *DB, r *overlappedRead) {
	s := survey{probes: []storage.Probe{r.probe}}
	s.found = func(_ int, key, value []byte) {
		s.abandoned = len(r.records) == aheadRecords || o.bytes.Add(int64(len(key)+len(value))) > aheadBytes
		if !s.abandoned {
			r.records = append(r.records, storage.Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		}
	}
	r.complete = s.run(ctx, d) == nil && !s.abandoned
	o.waited.Add(int64(s.ahead.credit))
}
