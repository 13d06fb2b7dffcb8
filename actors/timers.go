package actors

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/session"
)

// The timer table in the store is the only index of the grains that are due, whether or not they
// are resident. A sweep reads the start of the table, and gives a turn to each grain whose timer is
// due.

// sweepEvery is the interval at which the shards' timers are checked. Each call applies any
// overdue expiry to its own grain, so the sweep is only needed to remove expired states that no
// call uses, and to wake calls that wait for an expiry.
const sweepEvery = 100 * time.Millisecond

// A sweep reads a shard's due timers in pages. The constant firstPage is the size of the first
// page, which runs immediately. The remaining timers are the shard's backlog, and the constant
// sweepPage is the size of the backlog's pages.
const (
	firstPage = 16
	sweepPage = 128
)

// timers is the part that finds due timers in the store and gives their grains a turn.
type timers struct {
	part
	// cursor is the key at which the next sweep continues after a full page, even if nothing
	// on that page could run.
	cursor []byte
	// next is a lower bound of the earliest due time, or 0 if there is no timer. The sweeper reads
	// this field.
	next       atomic.Int64
	inProgress bool
	restart    bool // timers.again was called during the current read, so the sweep must start over
	// refused is set from the time when the store refuses a commit until the next sweep. No
	// message is processed in the meantime. The rollback has returned the processed messages to
	// their inboxes, so without this delay the shard would spin if the store kept refusing
	// commits.
	refused bool
	// committing is the due time of the earliest timer in the commit in flight. The
	// field "missed" is the due time of the earliest timer that the current sweep may have missed.
	// Each field is 0 if there is no such timer.
	// Invariant: committing is 0 unless a commit is in flight.
	committing, missed int64
}

func (ts *timers) audit(a *audit) {
	a.require("timers.committing", ts.committing == 0 || ts.shard.gate.busy())
}

// start makes the sweeper check the timer table once, when the shard begins to serve.
func (ts *timers) start() { ts.next.Store(1) }

// committed records that the timers of the commit are now visible to reads.
func (ts *timers) committed() { ts.committing = 0 }

// rollback restarts the sweep, so that the sweep finds the stored messages that the rollback has
// returned to their inboxes.
func (ts *timers) rollback() {
	ts.committing = 0
	ts.again()
	ts.refused = true
}

// backingOff reports whether messages must wait for the next sweep, after a refused commit.
func (ts *timers) backingOff() bool { return ts.refused }

// hasBacklog reports whether the current sweep has further pages.
func (ts *timers) hasBacklog() bool { return ts.cursor != nil }

// busy reports whether a page is being read, or waits to be read.
func (ts *timers) busy() bool { return ts.inProgress || ts.shard.backlog.queued }

// nextDue returns a lower bound of the earliest due time, or 0 if there is no timer.
func (ts *timers) nextDue() int64 { return ts.next.Load() }

// due reports whether a sweep is due. Any goroutine may call it.
func (ts *timers) due() bool {
	next := ts.next.Load()
	return next != 0 && next <= ts.shard.clock.seen()
}

// again makes the next sweep start from the beginning of the table, as soon as possible.
func (ts *timers) again() {
	ts.cursor, ts.restart = nil, ts.inProgress
	ts.next.Store(1)
}

// add notes a timer that the next commit stores.
func (ts *timers) add(due int64) {
	ts.committing = earlier(ts.committing, due)
	ts.sweepAt(due)
}

// sweepAt schedules a sweep for the given time. If a timer's turn leaves the timer in the table,
// only a sweep that sweepAt has scheduled finds that timer again.
func (ts *timers) sweepAt(at int64) {
	if ts.inProgress || ts.cursor != nil {
		ts.missed = earlier(ts.missed, at)
	}
	ts.next.Store(earlier(ts.next.Load(), at))
}

// earlier returns the earlier of two times; 0 means never.
func earlier(a, b int64) int64 {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// encode adds to the commit the records that move a timer to its new due time.
func (ts *timers) encode(f *commit.Buffer, g *grain, class byte, timer *int64, due int64) {
	if due == *timer {
		return
	}
	id := g.address()
	if *timer != 0 {
		addTimer(f, id, class, *timer, true)
	}
	*timer = due
	if due != 0 {
		addTimer(f, id, class, due, false)
		ts.add(due)
	}
}

func addTimer(f *commit.Buffer, id keyID, class byte, due int64, remove bool) {
	start := len(f.Arena)
	f.Arena = record.AppendTimerKey(f.Arena, due, class, id.kind, id.key)
	f.Add(start, len(f.Arena), remove)
}

// sweep starts to read the timers that are due.
func (ts *timers) sweep() {
	ts.refused = false
	if ts.cursor == nil {
		ts.readPage()
		return
	}
	ts.fallBehind()
	ts.expireAwaited()
}

// readPage starts to read the next page of timers.
func (ts *timers) readPage() {
	s := ts.shard
	if !s.ownership.is(serving) || ts.inProgress || s.ownership.stopping() {
		return
	}
	if ts.cursor == nil {
		ts.missed = 0
	}
	ts.inProgress, ts.missed = true, earlier(ts.missed, ts.committing)
	now, from := s.now(), ts.cursor
	s.activation.readStore(func(ctx context.Context) func() {
		page, err := s.rt.readTimers(ctx, s.id, from, now)
		return func() { ts.swept(page, err) }
	})
}

// timerPage is the result of reading one page of timers.
type timerPage struct {
	due []record.TimerKey
	// cursor is the first key of the next page, or nil if this is the last page.
	cursor []byte
	// next is the time of the first timer that is not due, or 0 if there is none.
	next int64
}

// readTimers returns at most one page of due timers, starting at the given key, or at the start of
// the table if that key is nil.
func (r *Runtime) readTimers(ctx context.Context, shard uint32, from []byte, now int64) (page timerPage, err error) {
	table, limit := []byte{record.TableTimer}, sweepPage
	if from == nil {
		from, limit = table, firstPage
	}
	err = r.scanRecords(ctx, shard, from, record.PrefixEnd(table), func(key, _ []byte) bool {
		t, err := record.ParseTimerKey(key)
		if err != nil {
			r.log.ErrorContext(ctx, "timer record ignored", slog.Any("shard", shard), slog.Any("err", err), damaged)
			return true
		}
		switch {
		case t.Due > now:
			page.next = t.Due
			return false
		case len(page.due) == limit:
			page.cursor = append([]byte{}, key...)
			return false
		}
		page.due = append(page.due, t)
		return true
	})
	return page, err
}

// swept handles a page that has been read, and gives a turn to each grain on that page.
func (ts *timers) swept(page timerPage, err error) {
	s := ts.shard
	if !s.ownership.is(serving) && !s.ownership.is(frozen) {
		return
	}
	ts.inProgress = false
	if err != nil {
		s.logFailedRead("cannot read timers", err)
		ts.again() // retry on the sweeper's next tick
		return
	}
	if ts.restart {
		ts.restart = false
		page.cursor, page.next = nil, 1
	}
	ts.cursor = page.cursor
	next := earlier(page.next, ts.missed)
	if page.cursor != nil {
		next = s.now()
	}
	ts.next.Store(next)
	for i := range page.due {
		t := &page.due[i]
		if t.Class == record.TableMail {
			s.mail.timerFired(t)
			continue
		}
		// The timers of a kind that this node does not serve stay in the table.
		index := s.rt.kindOf(t.Kind)
		if t.Kind == session.KindName {
			index = s.rt.sessionIndex()
		}
		if index >= 0 {
			ts.runDue(index, t)
		}
	}
}

// runDue queues the turn for a due timer. It deletes the timer instead if the grain's state no
// longer has that due time. The turn keeps t, which must not change.
func (ts *timers) runDue(kindIndex int, t *record.TimerKey) {
	s := ts.shard
	g := s.residents.lookup(kindIndex, t.Key)
	if t.Class == record.TableState && g != nil && g.flags&(loading|dirty|committing) == 0 && g.timer != t.Due {
		s.gate.deleteRecord(record.AppendTimerKey(nil, t.Due, t.Class, t.Kind, t.Key))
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
	if g.is(listed) && !g.is(held) {
		s.indexes.expire(g)
	}
	c.complete(nil)
}
