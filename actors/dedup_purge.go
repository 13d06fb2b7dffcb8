package actors

import (
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/results"
	"github.com/quern-io/quern/internal/problem"
)

// A purge erases the contents of a grain's results, which may be too many for one commit. The purging turn
// therefore stores a mark. Once that is durable, a scan rewrites the results. The mark is a timer that is
// always due, so any later activation continues the scan. The commit that ends the scan deletes the mark.
//
// Calls with idempotency keys wait while the mark exists. So no retry sees an old result, and the scan
// need not tell old results from new ones.

// purgePhase is what a resident grain knows about the mark of a purge.
type purgePhase uint8

const (
	notPurging purgePhase = iota
	purgeUnknown
	purgeLookedUp // the mark is being read
	purgeMarked   // the mark is not durable yet
	purging
)

// purge begins to erase the results of g, including the result of the running turn.
func (d *dedup) purge(g *grain) {
	t := d.table(g)
	t.purge = purgeMarked
	t.markChanged = true
	if t.scan != nil { // the scan of an earlier purge must not end this one
		t.scan.reading = false
	}
	d.shard.gate.markDirty(g)
	d.shard.needsFlush = true
}

// marksCommitted starts the scans of the purges that have become durable. An earlier scan could miss receipts,
// or erase the results at their homes for a purge that is then rolled back.
func (d *dedup) marksCommitted() {
	for _, t := range d.marking {
		if t.purge == purgeMarked && !t.markChanged && !t.grain.is(dropped) {
			d.beginPurge(t)
		}
	}
	d.marking = nil
}

// beginPurge makes the scan start at the first result.
func (d *dedup) beginPurge(t *dedupTable) {
	// An operator needs this line to repeat the purge after a restore, even if a handler has purged.
	d.shard.rt.log.InfoContext(problem.Always(context.Background()), "purged a grain",
		slog.String("kind", t.grain.kind.kind.Name()), slog.String("key", t.grain.key))
	t.purge = purging
	if p := t.scan; p != nil {
		p.cursor, p.reading = "", false
		p.filter, p.seen = d.newFilter(t), results.Tally{}
	}
	d.requestPage(t)
}

// continuePurge reports whether the grain may have a mark. If so, it starts whatever has to happen next,
// and the grain's waiting calls are resumed afterwards.
func (d *dedup) continuePurge(t *dedupTable) bool {
	switch t.purge {
	case purgeUnknown:
		t.purge = purgeLookedUp
		t.grain.extra.pins++
		d.shard.residents.wantResult(lookup{entry: &dedupEntry{table: t}})
	case purging:
		d.requestPage(t)
	case notPurging, purgeLookedUp, purgeMarked:
	}
	return t.purge != notPurging
}

// markLookedUp takes the result of reading the mark.
func (d *dedup) markLookedUp(t *dedupTable, found bool, err error) {
	t.grain.extra.pins--
	switch {
	case t.purge != purgeLookedUp || t.grain.is(dropped): // a purge has overtaken the read
	case err != nil:
		t.purge = purgeUnknown
		d.shard.timers.SweepAt(d.shard.now() + time.Second.Milliseconds())
	case found:
		d.beginPurge(t)
	default:
		t.purge = notPurging
	}
}

// erasePage erases the results in the range of a page. It returns false if the page must be read again,
// because a lookup in progress could bring back an old result.
func (d *dedup) erasePage(t *dedupTable, page *results.Page) bool {
	var inMemory []*dedupEntry
	for e := range t.entries.All {
		if !e.known {
			return false
		}
		if e.record != nil && page.Covers(e.id) {
			inMemory = append(inMemory, e)
		}
	}
	for _, e := range inMemory {
		if erased := record.EraseResult(e.record); erased != nil {
			at, _ := record.ResultAge(erased)
			d.store(e, erased, at)
		}
	}
	for _, r := range page.Records {
		if r.Erased != nil && t.entries.Get(r.ID) == nil && (!r.Due || r.Kept != nil) { // applyPage deletes the others
			e := t.newEntry(r.ID, true)
			e.record = r.Erased
			d.store(e, r.Erased, r.At)
		}
	}
	return true
}

// endPurge deletes the mark, once the scan has passed the last result.
func (d *dedup) endPurge(t *dedupTable) {
	t.purge, t.markChanged = notPurging, true
	d.shard.gate.markDirty(t.grain)
	d.shard.residents.resumeLoaded(t.grain)
}

// encodeMark adds a changed mark to the commit.
func (d *dedup) encodeMark(f *commit.Buffer, t *dedupTable) {
	if !t.markChanged {
		return
	}
	t.markChanged = false
	mark := t.grain.address().timer(record.TableDedup, record.PurgeDue)
	if t.purge != purgeMarked {
		d.shard.timers.Delete(f, mark)
		return
	}
	d.shard.timers.Put(f, mark)
	d.marking = append(d.marking, t)
}

// failPurging fails the calls that wait for purges, which a stopping node leaves to its next start.
func (d *dedup) failPurging() {
	for _, t := range d.pages.waiting {
		if t.purge == purging {
			t.grain.extra.loadWaiters.fail(errStopping)
		}
	}
}
