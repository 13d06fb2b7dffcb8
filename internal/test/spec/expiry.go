package spec

import "slices"

// setExpiry performs the operation [Expire] in a turn at the given hour.
func (g *grain) setExpiry(now, hours int) {
	switch {
	case hours < 0:
		g.expires = 0
	case hours == 0:
		g.expires = Passed
	default:
		g.expires = now + hours
	}
}

// isDue reports whether the expiry of a grain has come.
func (w *world) isDue(key string) bool {
	expires := w.grain(key).expires
	return expires != 0 && expires <= w.hour
}

// expireGrain is like a deletion, but spares the grain's tasks and its delayed messages to other grains.
func (w *world) expireGrain(key string) {
	d := w.draft(key)
	spared := slices.DeleteFunc(d.scheduled, func(m message) bool { return m.to == key && !m.task })
	state := d.state
	d.delete()
	d.scheduled = spared
	if w.faulty {
		d.lingers, d.lastState = true, state
	}
	w.commit(d)
}

// KeepFor reports for how many hours the releases 1 and 2 keep the feed's entries and the readings. 0 means forever. Release 2
// must not keep them longer, because the model does not know which release a grain has during an upgrade.
func (m *Model) KeepFor(periods [2]int) { m.change(func(w *world) { w.periods = periods }) }

// mayExpire reports whether the oldest entry of a grain's feed can be removed. That is never early, and does not
// depend on calls or on the period under which the entry was appended. Like a reminder, it waits for a slow handler.
func (w *world) mayExpire(key string) bool {
	period, feed := w.periods[w.release-1], w.grain(key).feed
	return period != 0 && len(feed) > 0 && feed[0].Hour+period <= w.hour && !w.busy(key)
}

// expire trims one entry. Its subscribers still get it.
func (w *world) expire(key string) {
	g := w.edit(key)
	g.feed = g.feed[1:]
	w.endIfBare(g)
}

// mayExpireReading is like mayExpire for the lowest reading. Its key counts, not the time at which it was put.
func (w *world) mayExpireReading(key string) bool {
	period, readings := w.periods[w.release-1], w.grain(key).readings
	return period != 0 && len(readings) > 0 && readings[0]+period <= w.hour && !w.busy(key)
}

func (w *world) expireReading(key string) {
	g := w.edit(key)
	g.readings = g.readings[1:]
	w.endIfBare(g)
}

// isBare reports whether a grain has neither entries nor an expiry, and its state has never had data.
func (g *grain) isBare() bool {
	return !g.hadData && g.expires == 0 && len(g.table)+len(g.feed)+len(g.readings) == 0
}

// endIfBare is called when an entry has expired. After an import, Quern need not know that the grain is bare.
func (w *world) endIfBare(g *grain) {
	if g.isBare() && w.cluster == 0 {
		g.exists = false
	}
}

// exists reports whether queries find a grain. If a handler has removed the last entry of a bare grain, that may
// still end when the entry would have expired.
func (w *world) exists(g *grain) bool {
	if g.exists && g.isBare() && w.periods != [2]int{} {
		return w.either()
	}
	return g.exists
}
