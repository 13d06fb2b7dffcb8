package actors

import (
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// A grain that has kept results has a timer, which starts a pass once the oldest result has
// expired. A pass reads all results of its grain, so the timers of a grain are limited to
// passesPerRetention fixed times in each retention period. A record is therefore read about that
// many times, and is deleted within about one such interval after it has expired. Because the times
// are fixed, a grain that is loaded again stores the same timer as before, although the grain does
// not know which timers are stored.
const passesPerRetention = 8

// dedupTimers is what a resident grain knows about the timers of its results.
type dedupTimers struct {
	// The field stored is the due time of a timer that has been stored and has not been replaced,
	// or 0 if none is known.
	stored int64
	// The field wanted is the earliest expiry that the next commit must have a timer for, or 0.
	wanted int64
	// The field fired holds the timers that wait for the pass in progress. Those timers stay in the
	// store until the pass ends, so that a pass that is interrupted starts again.
	fired []int64
	// The field replaced holds the timers that the next commit deletes. replacedAt is the last time
	// at which a pass has replaced all timers that were due.
	replaced   []int64
	replacedAt int64
}

func (ts *dedupTimers) want(expiry int64) { ts.wanted = earlier(ts.wanted, expiry) }

// timerFired starts a pass for a due timer.
func (d *dedup) timerFired(g *grain, due int64) {
	t := d.table(g)
	switch ts := &t.timers; {
	case due <= ts.replacedAt:
		ts.replaced = append(ts.replaced, due)
		d.shard.gate.markDirty(g)
	case !slices.Contains(ts.fired, due):
		ts.fired = append(ts.fired, due)
		d.requestPage(t)
	}
}

// replaceFired replaces the timers that waited for a pass with one timer for the oldest remaining
// result.
func (d *dedup) replaceFired(t *dedupTable) {
	ts := &t.timers
	if len(ts.fired) == 0 {
		return
	}
	ts.replaced, ts.replacedAt = append(ts.replaced, ts.fired...), d.shard.now()
	ts.stored, ts.fired = 0, nil
	if t.total.oldest != 0 {
		ts.want(t.total.oldest + d.retention())
	}
	d.shard.gate.markDirty(t.grain)
}

// encodeTimers adds a grain's changed timers to the commit.
func (d *dedup) encodeTimers(f *pendingCommit, t *dedupTable) {
	s, ts := d.shard, &t.timers
	for _, due := range ts.replaced {
		s.timers.encode(f, t.grain, record.TableDedup, &due, 0)
	}
	if ts.wanted != 0 && (ts.stored == 0 || ts.wanted < ts.stored) {
		if due := d.passTime(t.grain, ts.wanted); due != ts.stored {
			ts.stored = 0 // a later timer stays, and is replaced when it fires
			s.timers.encode(f, t.grain, record.TableDedup, &ts.stored, due)
		}
	}
	ts.replaced, ts.wanted = nil, 0
}

// passTime returns the first of a grain's fixed times that is in the future and not before expiry.
// The times depend on the key, so that the passes of different grains are spread out.
func (d *dedup) passTime(g *grain, expiry int64) int64 {
	interval := max(1, d.retention()/passesPerRetention)
	at := max(min(expiry, kind.MaxDue), d.shard.now()+1)
	phase := int64(hashID(g.key) % uint64(interval))
	return at + ((phase-at)%interval+interval)%interval
}
