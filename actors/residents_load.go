package actors

import (
	"context"
	"slices"
	"time"
)

// This file decides when a shard loads grains, and how many.
//
// Any number of grains may be wanted at once, and their sizes are unknown until they have been read. Three rules keep
// them on disk until there is room:
//
//   - A load keeps only the shard's share of bytes. The other grains wait for a later load.
//   - While the node is over its budget, the next load waits until the grains of the last one can be evicted.
//   - Timers, messages and tasks ask for no further grains while enough are wanted. They stay in the store, or with their senders.
//
// Every second load prefers the grains for which callers wait, so that calls need not wait for a backlog.

const (
	// unknownGrainBytes is the size that a shard assumes for the grains of its first load.
	unknownGrainBytes = 64 << 10
	// wantedBytes is the memory that a grain needs while it waits for its load, with the call that has asked for it.
	wantedBytes = 1 << 10
	// loadGrowth limits how much longer a load is than the last one, because a store may buffer all records of a read.
	loadGrowth = 8
	// loadTime is the time that a load of more than slowLoad grains should take at most, because calls wait behind it.
	loadTime = 500 * time.Millisecond
	slowLoad = 32
	// leastBacklog is the number of grains that messages may always want.
	leastBacklog = 128
)

// loadQueue batches the reads of a shard. Only one read is in progress at a time, and the grains
// that are requested in the meantime go into the next ones.
type loadQueue struct {
	next       *loadList // nil if nothing has been requested
	inProgress bool
	// requested counts the wanted grains, and ended those whose load has ended.
	requested, ended uint64
	// length is the number of grains that the next load may read, or 0 before the first one.
	length int
	// forCallers is set if the last load that left grains out has preferred those of callers.
	forCallers bool
	// last holds the grains of the last load, for as long as they may hold up the next one. That ends at the latest
	// with the commit that has the number lastCommit.
	last       []*grain
	lastCommit uint64
}

// busy reports whether a load is in progress.
func (r *residents) busy() bool { return r.load.inProgress }

// loads returns the number of wanted grains whose load has ended, and the number of all that have been wanted.
func (r *residents) loads() (ended, requested uint64) { return r.load.ended, r.load.requested }

// watchesLastLoad reports whether startLoad must look at the grains of the last load again.
func (r *residents) watchesLastLoad() bool { return len(r.load.last) > 0 }

// awaitsLoad reports whether a load is in progress, or will start without a commit.
func (r *residents) awaitsLoad() bool {
	return r.load.inProgress || (r.load.next != nil && !r.awaitsRoom())
}

// loadLength returns the number of grains that the next load may read.
func (r *residents) loadLength() int {
	if r.load.length == 0 {
		return r.firstLength()
	}
	return r.load.length
}

func (r *residents) firstLength() int { return max(2, r.shard.rt.budget.LoadShare()/unknownGrainBytes) }

// backedUp reports whether so many grains are wanted without a caller that messages should ask for no more.
func (r *residents) backedUp() bool {
	if r.load.next == nil {
		return false
	}
	all := r.load.next.wanted
	spare := len(all) - max(leastBacklog, r.shard.rt.budget.LoadShare()/wantedBytes)
	for i := 0; i < len(all) && spare >= 0; i++ {
		if all[i].hasCaller() {
			spare--
		}
	}
	return spare >= 0
}

// hasCaller reports whether anything but the shard's own work waits for the grain.
func (w *wanted) hasCaller() bool {
	if x := w.grain.extra; x != nil {
		for c := range x.loadWaiters.all {
			if !c.internal() {
				return true
			}
		}
	}
	return false
}

// awaitsRoom reports whether the next load must wait for the turns or the commit of the last one. Neither needs a load.
func (r *residents) awaitsRoom() bool {
	s, q := r.shard, &r.load
	if len(q.last) == 0 || !s.ownership.is(serving) {
		return false
	}
	if excess, urgent := s.rt.budget.Excess(r.bytes.total); excess <= 0 || !urgent {
		return false
	}
	turnsWait := s.turnsWait()
	_, ended := s.gate.commitCounts()
	commitFollows := ended < q.lastCommit && !s.gate.clean()
	return slices.ContainsFunc(q.last, func(g *grain) bool {
		return (turnsWait && g.extra != nil && g.extra.pins > 0) || (commitFollows && g.is(dirty|committing))
	})
}

// startLoad passes wanted grains to the loader, unless a load is in progress, has no room or would miss
// messages.
func (r *residents) startLoad() {
	s, q := r.shard, &r.load
	if len(q.last) > 0 {
		if r.awaitsRoom() {
			return
		}
		clear(q.last)
		q.last = q.last[:0]
	}
	if q.inProgress || q.next == nil || s.mail.delaysLoads() {
		return
	}
	l := r.takeLoad()
	q.inProgress = true
	s.loadBegins(l)
	s.activation.readStore(func(ctx context.Context) func() {
		began := time.Now()
		s.reader().readLoad(ctx, l)
		took := time.Since(began)
		return func() { r.endLoad(l, took) }
	})
}

// takeLoad removes the requests for one load from the queue.
func (r *residents) takeLoad() *loadList {
	q := &r.load
	l, length := q.next, r.loadLength()
	q.next = nil
	l.room = r.shard.rt.budget.LoadShare()
	if len(l.wanted) <= length {
		return l
	}
	q.forCallers = !q.forCallers
	taken := 0
	take := func(takes func(*wanted) bool) {
		for i := 0; i < len(l.wanted) && taken < length; i++ {
			if w := &l.wanted[i]; w.postponed && takes(w) {
				w.postponed = false
				taken++
			}
		}
	}
	for i := range l.wanted {
		l.wanted[i].postponed = true
	}
	if q.forCallers {
		take((*wanted).hasCaller)
	}
	take(func(w *wanted) bool { return !w.grain.is(loading) }) // such a grain cannot be evicted while it waits
	take(func(*wanted) bool { return true })
	r.requeue(l)
	return l
}

// requeue moves the postponed grains of a load to the front of the queue. A lookup stays with its grain.
func (r *residents) requeue(l *loadList) {
	isPostponed := func(w wanted) bool { return w.postponed && w.err == nil }
	if !slices.ContainsFunc(l.wanted, isPostponed) {
		return
	}
	next := r.nextLoad()
	newer := len(next.wanted)
	stays := make(map[*grain]bool)
	for _, w := range l.wanted {
		if isPostponed(w) {
			next.wanted = append(next.wanted, wanted{loadRequest: w.loadRequest})
		} else {
			stays[w.grain] = true
		}
	}
	slices.Reverse(next.wanted[:newer]) // three reversals swap the two parts in place
	slices.Reverse(next.wanted[newer:])
	slices.Reverse(next.wanted)
	l.wanted = slices.DeleteFunc(l.wanted, isPostponed)
	l.lookups = slices.DeleteFunc(l.lookups, func(result lookup) bool {
		g := result.grain()
		follows := g.is(loading) && !g.is(dropped) && !stays[g]
		if follows {
			next.lookups = append(next.lookups, result.unread())
		}
		return follows
	})
}

// endLoad installs the records that were read, and resumes the calls that waited for those records.
func (r *residents) endLoad(l *loadList, took time.Duration) {
	s, q := r.shard, &r.load
	q.inProgress = false
	r.requeue(l)
	r.adaptLength(l.wanted, took)
	q.ended += uint64(len(l.wanted))
	begun, _ := s.gate.commitCounts()
	q.lastCommit = begun + 2 // the next commit may begin before the turns have run
	for i := range l.wanted {
		w := &l.wanted[i]
		if w.grain.is(dropped) {
			continue
		}
		if err := s.installGrain(w); err != nil {
			r.failLoad(w.grain, err)
			continue
		}
		r.measure(w.grain)
		r.resumeLoaded(w.grain)
		q.last = append(q.last, w.grain)
	}
	s.loadEnded(l)
	clear(l.wanted)
	clear(l.lookups)
	l.wanted, l.lookups = l.wanted[:0], l.lookups[:0]
	s.rt.pools.loads.Put(l)
}

// adaptLength sets the length of the next load, on the assumption that its grains are like those that were read.
func (r *residents) adaptLength(read []wanted, took time.Duration) {
	n := len(read)
	if n == 0 {
		return
	}
	bytes := 0
	for i := range read {
		bytes += read[i].size()
	}
	fit := r.shard.rt.budget.LoadShare() / (grainBytes + bytes/n)
	length := min(fit, max(r.firstLength(), loadGrowth*n))
	if inTime := float64(n) * loadTime.Seconds() / took.Seconds(); inTime < float64(length) {
		length = min(length, max(slowLoad, int(inTime)))
	}
	r.load.length = max(1, length)
}
