package actors

import "github.com/quern-io/quern/actors/internal/record"

// lookup is a request to read the record of one idempotency key. The shard reads these records
// together with the states of grains, so all lookups that are requested during one load are combined
// in the next. An entry without a key stands for the mark of a purge.
type lookup struct {
	entry  *dedupEntry
	record []byte // set by the loader; nil if there is no record
}

// needsLookup reports whether a call must wait until the record of an idempotency key has been
// read, and queues the read if necessary. The call uses the key's entry until the call completes,
// so the key is looked up only once, however many turns the call takes.
func (d *dedup) needsLookup(g *grain, c *call, id string) bool {
	t := d.table(g)
	mayBePurging := d.continuePurge(t)
	if t.purge == purgeMarked || t.purge == purging {
		return true
	}
	e := t.entries.Get(id)
	if e == nil {
		e = t.newEntry(id, t.surelyNew(id))
	}
	if n := len(c.results); n == 0 || c.results[n-1] != e {
		e.users++
		c.results = append(c.results, e)
	}
	if !e.known && !e.requested {
		e.requested = true
		d.shard.residents.wantResult(lookup{entry: e})
	}
	return !e.known || mayBePurging
}

// key returns the key of the record. Any goroutine may call it.
func (l *lookup) key() []byte {
	g := l.entry.table.grain
	if l.entry.id == "" {
		return record.PurgeMark(g.kind.kind.Name(), g.key)
	}
	return append(record.AppendDedupPrefix(nil, g.kind.kind.Name(), g.key), l.entry.id...)
}

// lookedUp installs the records that were read, and resumes the calls that waited for them. If the
// read has failed with err, lookedUp fails those calls instead.
func (d *dedup) lookedUp(lookups []lookup, err error) {
	if len(lookups) == 0 {
		return
	}
	s := d.shard
	d.limited = !d.unlimited && s.rt.cfg.LacksFeature(featureManyResults)
	for _, l := range lookups {
		if l.entry.id == "" {
			d.markLookedUp(l.entry.table, l.record != nil, err)
			continue
		}
		s.counts.lookups.Add(1)
		l.entry.requested = false
		if !l.entry.known { // a receipt is stored without a lookup
			l.entry.record = l.record
			l.entry.known = err == nil
		}
	}
	for _, l := range lookups {
		t := l.entry.table
		switch g := t.grain; {
		case g.is(dropped) || (g.extra.loadWaiters.len() == 0 && err != nil):
		case err != nil:
			s.residents.failLoad(g, err)
		default:
			s.residents.resumeLoaded(g)
			if l.entry.id != "" {
				d.advanceFilter(t)
			}
		}
	}
}
