package actors

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/epochs"
)

// drainSlowTimeout is how long a drain waits for slow handlers. Handlers that are still running after
// that time are interrupted, and their calls start again, here or on the next owner.
const drainSlowTimeout = 200 * time.Millisecond

// freeze is the state of a shard that runs no turns because it is about to be handed over. The
// turns that have run are committed, and their replies are sent. All waiting calls stay in place,
// so that the shard can resume.
type freeze struct {
	term  *epochs.LeaseTerm
	began time.Time
	// done receives nil when no work remains, or an error if the shard cannot be frozen. The
	// channel's capacity is 1.
	done chan error
	over bool // the result has been sent on the channel done
	// remaining describes the work that remained at the shard's last check.
	remaining atomic.Pointer[string]
}

// These are the possible values of freeze.remaining.
var (
	remainingTurn     = "a handler has not returned"
	remainingHandlers = "slow handlers are still running"
	remainingCommit   = "the store has not confirmed a commit"
	remainingCheck    = "the store has not confirmed the epoch"
)

// unfinished is the error of a drain that was abandoned. It describes the work that remained.
type unfinished struct {
	remaining string
	err       error
}

// Error implements error.
func (u *unfinished) Error() string { return u.remaining }

// Unwrap returns the error of the drain's context.
func (u *unfinished) Unwrap() error { return u.err }

func (f *freeze) end(err error) {
	if !f.over {
		f.over = true
		f.done <- err
	}
}

// Drain prepares a shard for its next owner. The shard starts no more turns. The shard commits the
// turns that have run, and sends their replies as long as the lease is valid. Drain returns when
// the shard has finished that work.
//
// The shard keeps its states, watches and waiting calls until [Runtime.Resume] is called or the
// shard is revoked. Revoking the shard ends the watches and calls with MOVING. If Drain fails, for
// example because ctx is done first, the shard resumes serving with its states, watches and calls
// intact. If the lease term has already ended, the shard counts as drained.
func (r *Runtime) Drain(ctx context.Context, shard uint32, epoch uint64) error {
	s := r.shards[shard]
	t := s.ownership.granted.Load()
	if t == nil || epoch < t.FirstEpoch {
		return nil
	}
	f := &freeze{term: t, began: time.Now(), done: make(chan error, 1)}
	f.remaining.Store(&remainingTurn)
	s.box.post(func() { s.ownership.freeze(f) })
	select {
	case err := <-f.done:
		return err
	case <-t.Ended:
		select {
		case err := <-f.done: // the reason why the term ended, if there is one
			return err
		default:
			return nil
		}
	case <-ctx.Done():
		s.box.post(func() { s.ownership.thaw(f) })
		return &unfinished{*f.remaining.Load(), ctx.Err()}
	}
}

// Resume cancels a Drain. The shard resumes serving, with its states, watches and waiting calls.
func (r *Runtime) Resume(shard uint32, epoch uint64) {
	s := r.shards[shard]
	if t := s.ownership.granted.Load(); t != nil && epoch >= t.FirstEpoch {
		s.box.post(func() {
			if s.transitions.frozen != nil && s.transitions.frozen.term == t {
				s.ownership.thaw(s.transitions.frozen)
			}
		})
	}
}

// freeze begins a drain.
func (o *ownership) freeze(f *freeze) {
	s := o.shard
	switch {
	case o.term != f.term: // the term has ended
	case o.phase == frozen:
		s.transitions.frozen = f // the previous drain was abandoned
	case o.phase == raising:
		f.end(&unfinished{remaining: "the store has not raised the shard's epoch"})
	case o.phase == serving:
		s.counts.drains.Add(1)
		s.handoverBegins()
		o.enter(frozen)
		s.transitions.frozen = f
	default: // the term is already ending
	}
}

// thaw lets a frozen shard resume serving.
func (o *ownership) thaw(f *freeze) {
	s := o.shard
	if s.transitions.frozen != f || o.phase != frozen {
		return
	}
	f.term.SetValidToEnd(false)
	o.enter(serving)
	s.transitions.frozen, s.needsFlush = nil, true
	o.deferred.resume()
}

// endFreeze ends a drain together with its activation. It drops the deferred calls for timers and
// messages, because the next activation finds those timers and messages again in the store.
func (o *ownership) endFreeze() {
	s := o.shard
	if s.transitions.frozen != nil {
		s.transitions.frozen = nil
		internal := o.deferred.extract((*call).internal)
		internal.fail(nil)
	}
}

// checkFrozen reports the shard's progress to Drain, and lets Drain return once no work remains.
func (o *ownership) checkFrozen() {
	f := o.shard.transitions.frozen
	if remaining := o.remainingWork(); remaining != nil {
		f.remaining.Store(remaining)
	} else if !f.over {
		o.noteValidToEnd()
		f.end(nil)
	}
}

// remainingWork describes the work that keeps a frozen or draining shard from ending its term. It
// returns nil if no such work remains.
func (o *ownership) remainingWork() *string {
	s := o.shard
	switch {
	case s.waits.anySlow() && o.phase == frozen:
		return &remainingHandlers
	case !s.gate.clean():
		return &remainingCommit
	case len(s.replies.unconfirmed) > 0:
		return &remainingCheck
	default:
		return nil
	}
}
