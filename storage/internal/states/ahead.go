package states

import (
	"bytes"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/quern-io/quern/storage"
)

// The reads of a list run in order, on the caller's goroutine. If one of them has waited for the disk, helpers run the
// next ones concurrently and drop the results, so that the caller finds their blocks in the cache. Results, errors and
// their order therefore never depend on the helpers.

const (
	// repeatCost is about the CPU time of a read whose blocks are cached. A wait pays for one read ahead for each
	// repeatCost, so a list that is mostly cached wastes no more time than it has waited.
	repeatCost = 8 * time.Microsecond
	// minWait is less than a disk takes for a read, and copyTime is more than the page cache takes for each byte.
	minWait, copyTime = 64 * time.Microsecond, 2 * time.Nanosecond

	// One wait leads to at most aheadReads reads, and to aheadRecords records of each range. Pebble reads ahead within
	// a longer range. The helpers stop after aheadBytes, so that they do not evict each other's blocks.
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
	end     int           // the reads before this one have been read ahead, or are done
	history *atomic.Int64 // an element of waitHistory, or nil
}

// begin reads ahead before read i, if the history says so.
func (a *readAhead) begin(d *DB, i int, history *atomic.Int64, probe func(i int) storage.Probe) {
	a.history = history
	if a.worthwhile(i) && history.Load() != 0 {
		a.after(d, i-1, time.Duration(history.Swap(0)), probe)
	}
}

func (a *readAhead) worthwhile(first int) bool { return first >= a.end && a.length-first >= minAhead }

// after must be called after read i, with the time for which that has waited. probe describes any read of the list.
func (a *readAhead) after(d *DB, i int, waited time.Duration, probe func(i int) storage.Probe) {
	first := i + 1
	if waited < minWait || !a.worthwhile(first) {
		return
	}
	w := warming{db: d, probes: make([]storage.Probe, min(a.length-first, int(min(waited/repeatCost, aheadReads))))}
	for n := range w.probes {
		w.probes[n] = probe(first + n)
	}
	a.end = first + w.run()
	if a.history != nil {
		a.history.Store(w.waited.Load())
	}
}

// warming loads the blocks of some probes into the cache.
type warming struct {
	db     *DB
	probes []storage.Probe
	next   atomic.Int64 // the first probe that no helper has taken
	bytes  atomic.Int64 // of the records that have been read
	waited atomic.Int64 // the sum of the waits for the disk
}

// run returns the number of leading probes that have been read.
func (w *warming) run() int {
	var all sync.WaitGroup
	for range min(len(w.probes), listHelpers) {
		if helpers.Add(1) > maxHelpers {
			helpers.Add(-1)
			break
		}
		all.Go(func() {
			defer helpers.Add(-1)
			w.help()
		})
	}
	all.Wait()
	return min(int(w.next.Load()), len(w.probes))
}

// help ignores errors, because the caller's own read will meet them.
func (w *warming) help() {
	for w.bytes.Load() < aheadBytes {
		i := int(w.next.Add(1)) - 1
		switch {
		case i >= len(w.probes):
			return
		case w.probes[i].Limit == 0:
			w.loadRecord(&w.probes[i])
		default:
			w.loadRange(&w.probes[i])
		}
	}
}

func (w *warming) loadRecord(p *storage.Probe) {
	found := func(_ int, value []byte) { w.bytes.Add(int64(len(value))) }
	waited := func(_ int, wait time.Duration) { w.waited.Add(int64(wait)) }
	_, _ = w.db.read(p.Shard, [][]byte{p.From}, false, found, waited)
}

func (w *warming) loadRange(p *storage.Probe) {
	lower, upper := appendStateKey(nil, p.Shard, p.From), appendStateKey(nil, p.Shard, p.To)
	if bytes.Compare(lower, upper) >= 0 || (!p.Values && w.db.tails.Load().keys.find(lower, upper) != nil) {
		return
	}
	it, err := w.db.newIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return
	}
	defer it.Close()
	move, advance := it.First, it.Next
	if p.Backward {
		move, advance = it.Last, it.Prev
	}
	for range min(p.Limit, aheadRecords) {
		if !move() || w.bytes.Add(int64(len(it.Key())+len(it.Value()))) >= aheadBytes {
			break
		}
		move = advance
	}
	if wait := new(diskTimer).lap(it); wait >= minWait {
		w.waited.Add(int64(wait))
	}
}
