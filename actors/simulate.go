package actors

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// This file provides the hooks for tests that simulate time, old age and power failures.

// RunUntilIdle runs all work that is due in a shard, and returns when the shard is idle. Idle means that
// no commit, timer or call is in progress; calls that wait for a wake-up do not count, and
// neither does an attempt of a task that is blocked after idleAttemptWait, nor a message whose recipient
// still has no room. The first result is the time until the next timer is due or such a message may continue,
// or 0 if there is no such time.
//
// A test that simulates time (Config.Now) advances its clock by that duration and calls RunUntilIdle
// again. Repeating these two steps runs all timers in order, each at its due time. RunUntilIdle fails if
// a chain of messages does not end.
func (r *Runtime) RunUntilIdle(ctx context.Context, shard uint32) (next time.Duration, err error) {
	s := r.shards[shard]
	answer := make(chan idleResult, 1)
	s.box.post(func() { s.idleWaiters.waiting = append(s.idleWaiters.waiting, answer) })
	select {
	case a := <-answer:
		if a.err != nil {
			return a.next, a.err
		}
		return s.locals.awaitClosed(ctx, a.next)
	case <-ctx.Done():
		return 0, ctx.Err()
	}
}

// idleResult is the result of RunUntilIdle.
type idleResult struct {
	next time.Duration
	err  error
}

// idleWaiters are the callers that wait in RunUntilIdle. The struct outlives activations, because a shard
// that reloads is not idle yet.
type idleWaiters struct {
	part
	waiting []chan idleResult
}

func (iw *idleWaiters) any() bool { return len(iw.waiting) > 0 }

// Exchanges counts the events by which a shard can give work to another: deliveries, and changes of backlogs. If the
// number is unchanged after RunUntilIdle on every shard, all shards are idle together.
func (r *Runtime) Exchanges() uint64 {
	n := r.mail.backlogs.Changes()
	for _, s := range r.shards {
		n += s.counts.deliveries.Load()
	}
	return n
}

// advance runs the timers that are due or, if the shard is idle, releases the callers that wait in
// RunUntilIdle.
func (iw *idleWaiters) advance() {
	s := iw.shard
	if !iw.any() || s.inProgress() {
		return
	}
	if next := s.tasks.nextDue(); next != 0 && next <= s.now() {
		s.activation.post(s.tasks.sweep) // as an event, so that another quantum starts the work that the sweep finds
		return
	}
	if s.clock.reached(s.waits.nextDue()) {
		s.activation.post(s.waits.endOverdue)
		return
	}
	if s.clock.reached(s.passes.RetryAt()) {
		s.activation.post(s.indexes.retry)
		return
	}
	next := s.timers.Next()
	if next != 0 && next <= s.now() {
		s.timers.Sweep()
		return
	}
	if iw.pollRoomWaits() {
		s.activation.post(func() {}) // another quantum follows even if no turn has been queued
		return
	}
	next = host.Earlier(host.Earlier(next, s.tasks.nextDue()), s.waits.nextDue())
	wait := time.Duration(0)
	if next != 0 {
		wait = time.UnixMilli(next).Sub(time.UnixMilli(s.now())) // Sub stops at the longest Duration
	}
	if s.mail.anyRoomWait() {
		wait = time.Duration(host.Earlier(int64(wait), int64(s.rt.mail.backlogs.NextRelief())))
	}
	iw.end(idleResult{next: wait})
}

// pollRoomWaits polls all waits for room at once, because their own polls follow the system clock. It reports whether
// a wait has ended or a line has changed. A changed line can reveal a cycle to the next poll.
func (iw *idleWaiters) pollRoomWaits() (changed bool) {
	s := iw.shard
	before := s.rt.mail.backlogs.Changes()
	for _, g := range s.awaitingRoom() {
		ib := g.inbox()
		for _, w := range slices.Clone(ib.waits.all) {
			changed = s.mail.poll(g, ib, w) || changed
		}
	}
	return changed || s.rt.mail.backlogs.Changes() != before
}

// awaitingRoom returns the grains whose messages wait for room, ordered by kind and key.
func (s *shard) awaitingRoom() (found []*grain) {
	if !s.mail.anyRoomWait() {
		return nil
	}
	for g := range s.residents.all {
		if ib := g.inbox(); ib != nil && ib.waits != nil {
			found = append(found, g)
		}
	}
	slices.SortFunc(found, func(a, b *grain) int {
		return cmp.Or(cmp.Compare(a.kind.kind.Name(), b.kind.kind.Name()), cmp.Compare(a.key, b.key))
	})
	return found
}

// DescribeRoomWaits returns a sentence for each recipient for which the messages of a grain in memory wait.
func (r *Runtime) DescribeRoomWaits(ctx context.Context) (all []string, err error) {
	for _, s := range r.shards {
		answer := make(chan []string, 1)
		s.box.post(func() { answer <- s.describeRoomWaits() })
		select {
		case some := <-answer:
			all = append(all, some...)
		case <-ctx.Done():
			return all, ctx.Err()
		}
	}
	return all, nil
}

func (s *shard) describeRoomWaits() (all []string) {
	name := func(at kind.Address) string { return s.rt.catalog.CurrentName(at.Kind) + "/" + at.Key }
	for _, g := range s.awaitingRoom() {
		for _, w := range g.inbox().waits.all {
			var cause string
			switch {
			case w.to == inTransit:
				cause = "too many messages are in transit"
			case w.to == refusals:
				cause = "too many of its messages have been refused"
			case w.to == g.storedAddress(), isTaskRoom(w.to):
				cause = "it has too many tasks"
			default:
				cause = name(w.to) + " has no room"
			}
			all = append(all, fmt.Sprintf("messages wait at %s, because %s", name(g.storedAddress()), cause))
		}
	}
	return all
}

func (iw *idleWaiters) end(result idleResult) {
	for _, answer := range iw.waiting {
		answer <- result
	}
	iw.waiting = nil
}

// Age simulates months of traffic: each serving shard skips ahead until it can issue only the given
// amount of numbers before it must raise its epoch.
func (r *Runtime) Age(left uint64) {
	for _, s := range r.shards {
		s.box.post(func() {
			if s.ownership.is(serving) {
				s.numbers.skipToRenewal(left)
			}
		})
	}
}

var errPowerLost = failure.New(failure.OutcomeUnknown, "the power failed before the reply; the operation may have been applied")

// LosePower simulates a power failure: all shards discard their memory and continue from the
// store, as they do after a start. Calls whose turn has started fail with OUTCOME_UNKNOWN. The
// other calls wait until their shard has reloaded, just as a client would wait for a restarted
// node. A commit in flight may or may not become durable.
func (r *Runtime) LosePower() {
	for _, s := range r.shards {
		s.box.post(func() {
			s.waits.failParked(errPowerLost)
			s.waits.failSlow(errPowerLost)
			s.transactions.endAttempts(func(c *call) { c.complete(errPowerLost) })
			s.ownership.reload(errPowerLost)
		})
	}
}
