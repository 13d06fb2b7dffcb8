package spec

import (
	"maps"
	"slices"
)

// A world is the state of a cluster and of its clients' unfinished calls.
type world struct {
	hour int
	// release is the version of the state's type in the program that the nodes run.
	release int
	// periods has the hours for which each release keeps the entries of the feed and the readings, or 0.
	periods [2]int
	// rolling is set while some nodes may still run the earlier release.
	rolling bool
	// cluster counts the imports into new clusters.
	cluster int
	// paused is set between PauseGrains and ResumeGrains.
	paused bool
	// faulty is set while nodes may crash, shards may move, and commits may fail.
	faulty bool

	// grains has the grains that were ever written. Worlds share them, so only edit may change one.
	grains map[string]*grain
	// requests are the clients' calls that have not taken effect, by their tickets. replies has the others,
	// until the clients have received them.
	requests map[int]request
	replies  map[int]Reply
	// jobs are the slow handlers and the attempts of tasks that are running, by their IDs.
	jobs map[string]job
	// observed has the replies that the runs of jobs have got to each read that precedes a write to the same grain.
	observed map[string][]Reply

	// either makes a choice that the manual leaves to Quern.
	either func() bool
}

// A grain is all that is stored under one key. Every key has a grain, which is empty at first.
type grain struct {
	state State
	// exists is set from the first write that leaves data in the state until the grain is deleted, even if the
	// state returns to zero. A new entry or an expiry also sets it. Only queries can tell.
	exists bool
	// hadData is set if the grain exists because of its state, and not only because of an entry.
	hadData bool
	// expires is as in a View.
	expires int
	// lingers is set if the grain has expired during the current faults, which can delay its deletion. Until then,
	// totals and followers can see lastState.
	lingers   bool
	lastState State

	table map[int]int
	feed  []Entry
	// readings has the keys of the table that expires, as sorted hours.
	readings []int
	// last is the sequence number of the latest entry, even if that has been removed.
	last int
	// subscriptions has the feed's subscriptions, by the keys of the subscribers.
	subscriptions map[string]subscription
	// usedTable and usedFeed are set once a handler has written to the collection. Only the type check can tell.
	usedTable, usedFeed bool

	// scheduled has the grain's reminders, delayed messages and tasks, which it can still cancel.
	scheduled []message
	// inbox has the messages to the grain that were sent and not yet applied, wherever they are now.
	inbox []message
	// results has the results of calls, by their idempotency keys.
	results map[string]result

	// digest caches a hash of the other fields for the search, or is 0.
	digest uint64
}

// An event is one atomic change of a world.
type event func(*world)

// events returns all that can happen next. The world has settled if there is nothing.
func (w *world) events() (all []event) {
	// No call can tell when a grain that is due is really deleted, so that comes before all but its earlier reminders, also during a pause.
	for key := range w.grains {
		if !w.isDue(key) || w.busy(key) || w.isExpiring(key) {
			continue
		}
		expire := func(w *world) { w.expireGrain(key) }
		if !w.mayOutlastHour(key) {
			return []event{expire}
		}
		all = append(all, expire)
	}
	var timeouts []event
	for ticket, r := range w.requests {
		serve := func(w *world) { w.serve(ticket) }
		switch {
		case !w.mayServe(r):
			continue
		case w.waitsForChange(r):
			timeouts = append(timeouts, serve)
		default:
			all = append(all, serve)
		}
	}
	all = append(all, w.backgroundEvents()...)
	// A waiting call misses no change. Without faults, all else happens before its time is over.
	if len(all) == 0 || w.faulty {
		all = append(all, timeouts...)
	}
	return all
}

// backgroundEvents returns the events of jobs, messages and expiry.
func (w *world) backgroundEvents() (all []event) {
	for id, j := range w.jobs {
		if w.mayContinue(j) {
			all = append(all, func(w *world) { w.continueJob(id) })
		}
	}
	// A pause stops messages, reminders, tasks and the expiry of entries, but no calls.
	if w.paused {
		return all
	}
	for key, g := range w.grains {
		if w.mayExpire(key) {
			all = append(all, func(w *world) { w.expire(key) })
		}
		if w.mayExpireReading(key) {
			all = append(all, func(w *world) { w.expireReading(key) })
		}
		for _, m := range g.inbox {
			if w.mayDeliver(g, m) {
				all = append(all, func(w *world) { w.deliver(m) })
			}
		}
		for _, m := range g.scheduled {
			if w.mayFire(key, m) {
				all = append(all, func(w *world) { w.fire(key, m) })
			}
		}
	}
	return all
}

// grain returns the grain with the given key, which the caller must not change.
func (w *world) grain(key string) *grain {
	if g := w.grains[key]; g != nil {
		return g
	}
	return new(grain)
}

// edit returns the grain with the given key, which the caller may change until the next call of edit.
func (w *world) edit(key string) *grain {
	g := w.grain(key).clone()
	w.grains[key] = g
	return g
}

func (g *grain) clone() *grain {
	c := *g
	c.state.Notes = slices.Clone(g.state.Notes)
	c.table = cloneMap(g.table)
	c.feed = slices.Clone(g.feed)
	c.readings = slices.Clone(g.readings)
	c.subscriptions = cloneMap(g.subscriptions)
	c.scheduled = slices.Clone(g.scheduled)
	c.inbox = slices.Clone(g.inbox)
	c.results = cloneMap(g.results)
	c.digest = 0
	return &c
}

func (w *world) clone() *world {
	c := *w
	c.grains = cloneMap(w.grains)
	c.requests = cloneMap(w.requests)
	c.replies = cloneMap(w.replies)
	c.jobs = cloneMap(w.jobs)
	c.observed = cloneMap(w.observed)
	return &c
}

// cloneMap is like maps.Clone, but never returns nil.
func cloneMap[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return make(map[K]V)
	}
	return maps.Clone(m)
}
