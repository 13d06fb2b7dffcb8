package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/record"
)

// Package internal/timers finds the grains that are due. This file gives them their turns.

// sweepEvery is the interval at which the shards' timers are checked. Each call applies any
// overdue expiry to its own grain, so the sweep is only needed to remove expired states that no
// call uses, and to wake calls that wait for an expiry.
const sweepEvery = 100 * time.Millisecond

// timer returns the key of one of the grain's timers.
func (id keyID) timer(class byte, due int64) record.TimerKey {
	return record.TimerKey{Due: due, Class: class, Kind: id.kind, Key: id.key}
}

// moveTimer adds to the commit the records that move a timer to its new due time. The argument stored is the
// timer's time in the table, which moveTimer updates. A time of 0 means that there is no timer.
func (s *shard) moveTimer(f *commit.Buffer, g *grain, class byte, stored *int64, due int64) {
	if due == *stored {
		return
	}
	id := g.address()
	if *stored != 0 {
		s.timers.Delete(f, id.timer(class, *stored))
	}
	*stored = due
	if due != 0 {
		s.timers.Put(f, id.timer(class, due))
	}
}

// A grain of a user-defined kind may move its expiry in every turn, so its timer stays behind, and moves only when it
// fires. The invariant is that the table has a timer at or before grain.timer. A grain that has just been loaded
// knows only its due time, and learns the time of the timer from the sweep. If it is deleted or expires sooner
// in the meantime, that timer is left over until it fires.

// encodeStateTimer adds to the commit the records that move the timer of a grain's state.
func (s *shard) encodeStateTimer(f *commit.Buffer, g *grain) {
	if g.is(mailOnly) && !g.kind.userCode {
		return
	}
	due := g.due()
	if g.kind.userCode && g.timer != 0 && g.timer < due && g.timer > s.now() && g.state.Due() != 0 {
		return
	}
	s.moveTimer(f, g, record.TableState, &g.timer, due)
}

// stateTimerFired makes the next commit move or delete the timer of a user-defined grain, unless the grain is still due.
func (s *shard) stateTimerFired(g *grain, t *record.TimerKey) {
	if t.Due > g.timer {
		s.deleteTimer(t)
		return
	}
	g.timer = t.Due
	if g.timer != g.due() {
		s.gate.markDirtyExceptState(g)
	}
}

// deleteTimer makes the next commit delete a timer that is left over.
func (s *shard) deleteTimer(t *record.TimerKey) {
	s.gate.deleteRecord(record.AppendTimerKey(nil, t.Due, t.Class, t.Kind, t.Key))
}

// sweepIfDue fires the timer of a grain again, because it had no effect while the grain was held or busy.
func (s *shard) sweepIfDue(g *grain) {
	if due := g.due(); due != 0 && due <= s.now() {
		s.timers.SweepAt(due)
	}
}

// timerHost implements timers.Shard.
type timerHost struct{ shardHost }

func (h timerHost) MayFire() bool {
	return h.owner.ownership.is(serving) || h.owner.ownership.is(frozen)
}

func (h timerHost) Crowded() bool {
	s := h.owner
	return s.box.ready.n > 0 || s.residents.busy() || s.dedup.backedUp()
}

func (h timerHost) Loads() (ended, requested uint64) { return h.owner.residents.loads() }

func (h timerHost) Fire(t *record.TimerKey) {
	s := h.owner
	if t.Class == record.TableMail {
		s.mail.timerFired(t)
		return
	}
	// The timers of a kind that this node neither serves nor has dropped stay in the table.
	index := s.rt.catalog.StoredIndex(t.Kind)
	if t.Kind == idempotency.SessionKindName {
		index = s.rt.kinds.sessionIndex()
	}
	if index >= 0 {
		s.runDue(index, t)
	}
}

// FireAwaited runs the due timers of grains that have parked calls. Such a call may be waiting for a lock's
// lease to end, for example.
func (h timerHost) FireAwaited() {
	s := h.owner
	for _, g := range s.waits.awaitedGrains() {
		due := g.state.Due()
		if due != 0 && due <= s.now() {
			name := g.kind.kind.Name()
			s.runDue(s.rt.catalog.Index(name), &record.TimerKey{Due: due, Class: record.TableState, Kind: name, Key: g.key})
		}
	}
}

// runDue queues the turn for a due timer. It deletes the timer instead if the state of a built-in kind no
// longer has that due time. The turn keeps t, which must not change.
func (s *shard) runDue(kindIndex int, t *record.TimerKey) {
	g := s.residents.lookup(kindIndex, t.Key)
	if t.Class == record.TableState && g != nil && !g.kind.userCode && g.flags&(loading|dirty|committing) == 0 && g.timer != t.Due {
		s.deleteTimer(t)
		return
	}
	if t.Class == record.TableDedup && t.Due == record.RepeatDue {
		s.queue(kindIndex, t.Key, repeatedPurge{}, nil)
		return
	}
	s.queue(kindIndex, t.Key, (*dueTimer)(t), nil)
}

// dueTimer is the work of a timer of a state or of kept results.
type dueTimer record.TimerKey

func (*dueTimer) needs() needs { return needsGrain | needsNoReply }

// turn has little left to do, because shard.expire has already expired a state that was due.
func (t *dueTimer) turn(s *shard, g *grain, c *call) {
	if t.Class == record.TableDedup {
		s.dedup.timerFired(g, t.Due)
	}
	if g.is(indexed) && !g.is(held) {
		s.indexes.expire(g)
	}
	if t.Class == record.TableState && g.kind.userCode {
		s.stateTimerFired(g, (*record.TimerKey)(t))
	}
	c.complete(nil)
}
