package actors

import (
	"cmp"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// phase is the ownership state of a shard.
//
//	idle ──► raising ──► serving ──► raising  (after an unclear commit or a defect)
//	             │           └─────► fenced   (the store has a higher epoch)
//	             └─────────────────► fenced
//	serving ──► draining ──► idle    (leased shards only)
//	serving ◄─► frozen   ──► idle    (leased shards only)
//	idle, fenced ──► serving         (leased shards only)
//	any ──► closed
type phase uint8

const (
	idle    phase = iota // not owned by this node
	raising              // the new epoch is not durable yet; calls wait for up to epochTimeout
	serving
	fenced // another node has taken the shard
	closed
	draining // runs no turns, and ends once the earlier turns are durable
	frozen   // runs no turns, but may resume serving
)

// active reports whether the shard's activation has begun to serve. Only then may the shard cache
// records from the store, because in all other phases another owner may change the records.
func (p phase) active() bool { return p == serving || p.turnless() }

// turnless reports whether the shard starts no new turns, and only finishes work in progress.
func (p phase) turnless() bool { return p == draining || p == frozen }

// ownership is the part that decides whether this node may serve the shard, and under which epoch.
// This part starts and ends the activations, and so outlives each activation. Other goroutines may
// read the atomic fields.
type ownership struct {
	// Invariant: the phase is frozen if and only if transitions.frozen is set.
	phase phase
	// Invariant: an active shard of a leased runtime has a term.
	term         *epochs.LeaseTerm // the current lease term; nil if the runtime is not leased
	durableEpoch atomic.Uint64
	// takeover is the latest result of Runtime.Raise that has raised the epoch.
	takeover atomic.Pointer[storage.Raised]
	// foundEpoch is the epoch that a standalone node has found in the store, until the first activation.
	foundEpoch atomic.Uint64
	part
	shutDownDone chan struct{} // closed when shutDown has finished; nil until shutDown is called

	owned   atomic.Bool                      // the shard is serving, or is raising its epoch in order to serve again
	ready   atomic.Bool                      // the phase is serving
	granted atomic.Pointer[epochs.LeaseTerm] // the latest term that the lease owner granted
	refusal *failure.Error                   // the error for calls while idle or draining; nil means NOT_OWNER
	// Invariant: empty while the shard is serving, unless an import waits for an epoch.
	deferred  waitQueue     // calls that wait until the shard serves again
	claimDone chan struct{} // closed when a claim has succeeded or failed
}

func (o *ownership) audit(a *audit) {
	s := o.shard
	a.waiting += o.deferred.len()
	a.require("ownership.phase", o.is(frozen) == (s.transitions.frozen != nil))
	a.require("ownership.term", !o.active() || o.leased() == s.rt.cfg.Leased)
	a.require("ownership.deferred", o.deferred.len() == 0 || !o.is(serving) || s.transitions.importWaits())
}

// transitions holds the changes of ownership that are in progress during one activation.
type transitions struct {
	liveRaise *liveRaise // set while the epoch is raised between two commits
	frozen    *freeze    // set while the phase is frozen
	nextEpoch uint64     // the epoch that an import waits for; 0 if there is none
}

func (tr *transitions) importWaits() bool { return tr.nextEpoch > 0 }

// drainOverdue reports whether a drain has waited long enough for slow handlers.
func (tr *transitions) drainOverdue(now time.Time) bool {
	return tr.frozen != nil && now.Sub(tr.frozen.began) >= drainSlowTimeout
}

func (o *ownership) is(p phase) bool              { return o.phase == p }
func (o *ownership) active() bool                 { return o.phase.active() }
func (o *ownership) turnless() bool               { return o.phase.turnless() }
func (o *ownership) leased() bool                 { return o.term != nil }
func (o *ownership) leaseTerm() *epochs.LeaseTerm { return o.term }
func (o *ownership) stopping() bool               { return o.shutDownDone != nil }

// isHandingOver reports whether the activation is ending because the shard has been drained for its next owner.
func (o *ownership) isHandingOver() bool { return o.refusal == errMoving }

// enter changes the phase, and tells other goroutines. The number of owned shards determines each
// shard's share of the budget.
func (o *ownership) enter(p phase) {
	o.phase = p
	owned := p.active() || (p == raising && o.isOwned())
	switch was := o.owned.Swap(owned); {
	case owned && !was:
		o.shard.rt.budget.Serve(1)
	case was && !owned:
		o.shard.rt.budget.Serve(-1)
	}
	o.ready.Store(p == serving)
}

// Any goroutine may call the following methods.

func (o *ownership) epoch() uint64                  { return o.durableEpoch.Load() }
func (o *ownership) isOwned() bool                  { return o.owned.Load() }
func (o *ownership) isReady() bool                  { return o.ready.Load() }
func (o *ownership) grantedTerm() *epochs.LeaseTerm { return o.granted.Load() }

// accept reports whether the phase allows a call to have its turn now. If not, accept has either
// completed or deferred the call.
func (o *ownership) accept(c *call) bool {
	switch o.phase {
	case serving:
		if !o.leaseExpired() {
			return true
		}
		if c.internal() {
			o.shard.timers.Again()
		}
		c.complete(errNotOwner)
	case raising:
		if c.internal() {
			c.complete(nil)
		} else {
			o.deferCall(c)
		}
	case frozen:
		if c.finished || c.needs&needsFrozen != 0 {
			return true
		}
		o.deferCall(c)
	case closed:
		c.complete(errStopping)
	case idle, fenced, draining:
		c.complete(o.refused())
	}
	return false
}

// deferCall keeps a call until the shard serves again.
func (o *ownership) deferCall(c *call) { o.deferred.add(&o.shard.waiting, c) }

// claim takes the shard for this node and raises the shard's epoch. The channel done is closed when
// the shard is serving or has been lost.
func (o *ownership) claim(epoch uint64, done chan struct{}) {
	if o.phase != idle && o.phase != fenced {
		close(done)
		return
	}
	o.enter(raising)
	o.claimDone = done
	o.shard.rt.epochRaiser.Enqueue(o.raise(storage.Raise{Epoch: epoch}))
}

// raise returns a request to raise the epoch, whose result goes to the current activation.
func (o *ownership) raise(r storage.Raise) epochs.Request {
	s := o.shard
	a := s.activation
	r.Shard = s.id
	r.Incarnation = s.rt.cfg.Incarnation
	return epochs.Request{Raise: r, Report: func(epoch uint64, result storage.Raised) {
		if result.Unknown {
			a.post(func() { o.postponeLiveRaise(result) })
		} else {
			a.post(func() { o.raised(epoch, result) })
		}
	}}
}

// raised handles the store's response to a request to raise the epoch.
func (o *ownership) raised(epoch uint64, result storage.Raised) {
	s := o.shard
	switch {
	case s.transitions.liveRaise != nil:
		o.finishLiveRaise(result)
	case o.phase != raising:
	case result.OK:
		o.activate(epoch, result.Time)
		if o.term != nil {
			s.rt.ownershipEvents.Raised(s.id, epoch)
		}
	default:
		o.onRaiseRefused(result)
	}
}

func (o *ownership) finishClaim() {
	if o.claimDone != nil {
		close(o.claimDone)
		o.claimDone = nil
	}
}

// noteFound sets foundEpoch. Any goroutine may call it.
func (o *ownership) noteFound(epoch uint64) { o.foundEpoch.Store(epoch) }

// epochBefore returns the result of host.Shard.PreviousEpoch for an activation that is beginning.
func (o *ownership) epochBefore(epoch uint64) uint64 {
	found := o.foundEpoch.Swap(0)
	if raised := o.takeover.Load(); raised != nil && raised.Epoch == epoch {
		found = raised.Previous
	}
	if found == 0 || found >= epoch {
		return epoch - 1
	}
	return found
}

// activate starts serving the shard under a new epoch, which is already durable.
func (o *ownership) activate(epoch uint64, lastTime int64) {
	s := o.shard
	if s.rt.durable {
		s.previousEpoch = o.epochBefore(epoch)
	}
	o.durableEpoch.Store(epoch)
	o.enter(serving)
	s.clock.start(lastTime, s.rt.commonOrigin())
	s.numbers.enter(epoch)
	s.beginActivation(lastTime != 0)
	s.rt.log.Debug("serving shard", slog.Any("shard", s.id), slog.Uint64("epoch", epoch))
	o.finishClaim()
	o.deferred.resume()
}

// reload ends the current activation and raises the epoch. Calls that wait at the gate fail with
// err. Calls that have had no turn wait for the next activation.
func (o *ownership) reload(err error) {
	s := o.shard
	switch {
	case o.phase == draining:
		o.endTerm(o.refusal)
		return
	case o.phase == frozen:
		s.transitions.frozen.end(err)
	case o.phase != serving:
		return
	}
	if o.term != nil && !s.rt.durable {
		o.releaseAfterDefect(err)
		return
	}
	o.enter(raising)
	next := max(o.epoch()+1, s.transitions.nextEpoch)
	if r := s.transitions.liveRaise; r != nil && r.asked {
		next = r.epoch // the store may have this epoch already, and would then refuse any other
	}
	s.endActivation(err)
	s.rt.epochRaiser.Enqueue(o.raise(storage.Raise{Epoch: next, From: o.epoch()}))
}

// onFenced stops a shard whose epoch the store has rejected. The argument "why" is the store's
// error, and the argument "known" is the store's epoch, or 0 if that epoch is unknown.
func (o *ownership) onFenced(why error, known uint64) {
	s := o.shard
	s.rt.log.Error("shard lost: the store rejected this node's epoch",
		slog.Any("shard", s.id), slog.Uint64("epoch", o.epoch()), slog.Any("err", why))
	o.fence(known)
}

// fence stops serving until this node gets the shard again.
func (o *ownership) fence(known uint64) {
	s := o.shard
	o.enter(fenced)
	if s.transitions.frozen != nil {
		s.transitions.frozen.end(errNotOwner)
	}
	s.endActivation(errNotOwner)
	o.deferred.fail(errNotOwner)
	o.finishClaim()
	if o.term != nil {
		s.rt.ownershipEvents.Fenced(s.id, o.epoch(), known)
		o.refusal = nil
		o.closeTerm()
	}
	if o.shutDownDone != nil {
		o.close()
	}
}

// deferAll gives the next activation the calls that have not run yet. It drops the calls for timers
// and messages, because the next activation finds those timers and messages again in the store.
func (o *ownership) deferAll(q *waitQueue) {
	internal := q.extract((*call).internal)
	q.handOver(&o.shard.waiting, &o.deferred)
	internal.fail(nil)
}

// shutDown closes the shard as soon as all turns that have run are durable and their replies are
// sent, and then closes the channel done. A shard that is raising its epoch closes immediately,
// because its deferred calls have had no turn.
func (o *ownership) shutDown(done chan struct{}) {
	s := o.shard
	o.shutDownDone = done
	s.nodeStopping()
	if o.phase == frozen {
		o.startDraining(errStopping)
	}
	if (o.phase != serving && o.phase != draining) || s.quiet() {
		o.close()
	}
}

// close fails all open calls, and makes the shard reject later calls with STOPPING.
func (o *ownership) close() {
	s := o.shard
	if o.phase == closed {
		return
	}
	o.enter(closed)
	s.endActivation(failure.New(failure.OutcomeUnknown, "the node stopped before the operation was durable; it may have been applied"))
	o.deferred.fail(errStopping)
	o.finishClaim()
	o.closeTerm()
	if o.shutDownDone != nil {
		close(o.shutDownDone)
		o.shutDownDone = nil
	}
}

// overloaded returns the error for a call that exceeds the limit of waiting calls. If the shard is
// being handed over, the error is MOVING, because the next owner can take the call.
func (o *ownership) overloaded() error {
	if o.phase == frozen {
		return errMoving
	}
	o.shard.counts.overloaded.Add(1)
	return errShardFull
}

// refused returns the error for calls to a shard that this node does not serve.
func (o *ownership) refused() error {
	if o.refusal != nil {
		return o.refusal
	}
	return errNotOwner
}

// watchError returns the error with which watches end in the current phase.
func (o *ownership) watchError() *failure.Error {
	switch o.phase {
	case fenced:
		return errNotOwner
	case idle, draining, frozen:
		return cmp.Or(o.refusal, errNotOwner)
	case closed:
		return errStopping
	default:
		return errEpochRaised
	}
}

// deferForImport delays an import until the shard has reached the given epoch.
func (o *ownership) deferForImport(c *call, epoch uint64) {
	s := o.shard
	s.transitions.nextEpoch = epoch
	s.needsFlush = true
	o.deferCall(c)
}

// raiseForImport raises the shard's epoch once all turns that have run are durable and their
// replies are sent. No turn starts until then.
func (o *ownership) raiseForImport() {
	s := o.shard
	if !s.gate.clean() || s.hasChanges() {
		s.gate.fill()
		return
	}
	o.reload(failure.New(failure.OutcomeUnknown, "the shard is raising its epoch for an import; the operation may have been applied"))
}

// failDeferredWaits returns STOPPING to the deferred calls that might later wait for a wake-up.
func (o *ownership) failDeferredWaits() {
	s := o.shard
	waits := o.deferred.extract(func(c *call) bool { return s.rt.kinds[c.kindIndex].parks && c.ticket != nil })
	waits.fail(errStopping)
}

// refuseDeferred returns STORE_UNAVAILABLE to the calls that wait for an epoch, if the store is not responding.
// A shard that waits for more numbers ends its activation first, as it would after an unclear commit.
func (r *Runtime) refuseDeferred(now time.Time) {
	err := r.epochRaiser.Overdue(now)
	if err == nil {
		return
	}
	for _, s := range r.shards {
		s.box.post(func() {
			if raise := s.transitions.liveRaise; raise != nil && raise.own && r.durable {
				s.ownership.reload(failure.New(failure.OutcomeUnknown, "the store is not responding; the operation may have been applied"))
			}
			if s.ownership.phase == raising {
				s.ownership.deferred.fail(err)
			}
		})
	}
}

// RaiseEpochs ends the current activation of every serving shard. It is meant for a node that was
// unable to prove its ownership for a while. Operations in progress get OUTCOME_UNKNOWN. Later
// operations wait for at most 5 s, and then get STORE_UNAVAILABLE. Each shard raises its epoch with
// a compare-and-set, and reloads its states. If another node has raised a shard's epoch in the
// meantime, this node loses the shard. RaiseEpochs does not wait for the shards to raise their
// epochs or reload.
func (r *Runtime) RaiseEpochs(why error) {
	err := failure.Wrap(why, failure.OutcomeUnknown, "the store was temporarily unreachable; the operation may have been applied")
	for _, s := range r.shards {
		s.box.post(func() { s.ownership.reload(err) })
	}
}
