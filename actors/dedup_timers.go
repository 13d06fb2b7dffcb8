package actors

import (
	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
)

// timerFired starts a scan for a due timer; see results.Timers.
func (d *dedup) timerFired(g *grain, due int64) {
	t := d.table(g)
	switch {
	case due == record.PurgeDue:
		d.continuePurge(t) // the timer may have been read before it was deleted
	case t.timers.Fire(due):
		d.requestPage(t)
	default:
		d.shard.gate.markDirty(g)
	}
}

// replaceFired is called when a scan ends. It replaces the timers that have fired with a single
// timer for the oldest remaining result.
func (d *dedup) replaceFired(t *dedupTable) {
	if !t.timers.Waiting() {
		return
	}
	t.timers.Replace(d.shard.now())
	if t.total.Oldest != 0 {
		t.timers.Want(t.total.Oldest + d.retention())
	}
	d.shard.gate.markDirty(t.grain)
}

// encodeTimers adds a grain's changed timers to the commit.
func (d *dedup) encodeTimers(f *commit.Buffer, t *dedupTable) {
	s := d.shard
	deleted, added := t.timers.Take(t.grain.key, s.now(), d.retention())
	for _, due := range deleted {
		s.timers.Delete(f, t.grain.address().timer(record.TableDedup, due))
	}
	if added != 0 {
		s.timers.Put(f, t.grain.address().timer(record.TableDedup, added))
	}
}
