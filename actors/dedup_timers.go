package actors

import (
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// A grain with stored results has a timer, which starts a scan once the oldest result has expired.
// A scan reads all of the grain's results, so the timer may fire only at fixed times, of which
// there are scansPerRetention in each retention period. A record is therefore read about that
// many times, and after it expires, it is deleted at about the next fixed time. The fixed times
// also prevent duplicate timers: a reloaded grain does not know which timers are stored, but it
// computes the same time as before.
const scansPerRetention = 8

// dedupTimers is what a resident grain knows about the timers of its results.
type dedupTimers struct {
	// stored is the due time of the grain's current timer in the store, or 0 if no such timer
	// is known.
	stored int64
	// wanted is the earliest expiry for which the next commit must ensure a timer, or 0 if
	// there is none.
	wanted int64
	// fired holds the timers that wait for the scan in progress. Those timers stay in the
	// store until the scan ends, so that a scan that is interrupted starts again.
	fired []int64
	// replaced holds the timers that the next commit deletes. replacedAt is when a scan
	// last replaced all due timers.
	replaced   []int64
	replacedAt int64
}

func (ts *dedupTimers) want(expiry int64) { ts.wanted = host.Earlier(ts.wanted, expiry) }

// timerFired starts a scan for a due timer.
func (d *dedup) timerFired(g *grain, due int64) {
	t := d.table(g)
	switch ts := &t.timers; {
	case due == record.PurgeDue:
		d.continuePurge(t) // the timer may have been read before it was deleted
	case due <= ts.replacedAt:
		ts.replaced = append(ts.replaced, due)
		d.shard.gate.markDirty(g)
	case !slices.Contains(ts.fired, due):
		ts.fired = append(ts.fired, due)
		d.requestPage(t)
	}
}

// replaceFired is called when a scan ends. It replaces the timers that have fired with a single
// timer for the oldest remaining result.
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
func (d *dedup) encodeTimers(f *commit.Buffer, t *dedupTable) {
	s, ts := d.shard, &t.timers
	for _, due := range ts.replaced {
		s.moveTimer(f, t.grain, record.TableDedup, &due, 0)
	}
	if ts.wanted != 0 && (ts.stored == 0 || ts.wanted < ts.stored) {
		if due := d.scanTime(t.grain, ts.wanted); due != ts.stored {
			ts.stored = 0 // any later timer stays in the store until it fires
			s.moveTimer(f, t.grain, record.TableDedup, &ts.stored, due)
		}
	}
	ts.replaced, ts.wanted = nil, 0
}

// scanTime rounds expiry up to the next of the grain's fixed times. The result is always in the
// future. The fixed times depend on the key, so that the scans of different grains are spread
// out.
func (d *dedup) scanTime(g *grain, expiry int64) int64 {
	interval := max(1, d.retention()/scansPerRetention)
	at := max(min(expiry, kind.MaxDue), d.shard.now()+1)
	phase := int64(xxhash.Sum64String(g.key) % uint64(interval))
	return at + ((phase-at)%interval+interval)%interval
}
