package actors

import (
	"context"
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// With Config.Leased, a component outside this package, the lease owner, decides which shards this
// node serves, and until when ([Runtime.Serve], Extend, Revoke, Drain). A lease term lasts from a
// call of Serve until the node stops serving the shard. A term starts with only the data that is in
// the store, and no grain stays in memory after the term has ended.
//
// At the end of each quantum, the shard reads the clock once to check its lease. If the
// lease is still valid, no other node can have owned the shard during the quantum, so the turns read
// current states, and the replies are sent. If the lease has expired, the replies are withheld:
// writes get OUTCOME_UNKNOWN, and reads and new calls get NOT_OWNER until the lease is extended.
// Watches also end, because a watcher could otherwise miss the latest event. Errors that reveal
// nothing about a state are sent immediately, without the lease check.
//
//	Serve ──► serving ──Drain──► frozen ──Revoke──► ended: waiting calls get MOVING
//	            │  ▲                │
//	            │  └─────Resume─────┘
//	            └──────────Revoke─────────────────► ended: waiting calls get NOT_OWNER
//
// With Config.Witness, a shard keeps serving after its lease has ended; see ownership_confirm.go.
//
// A frozen shard runs no turns, but commits the turns that have already run and sends the replies
// of those turns. Waiting calls keep waiting, and continue if the shard is not handed over after
// all. Slow handlers are interrupted after 200 ms, and later start again. If the store is durable,
// Revoke ends the term immediately. If the store is not durable, some acknowledged changes may not
// be written yet. The shard then writes those changes before the term ends, and a Raise to the next
// epoch waits for that write.
//
// A shard that has raised its own epoch, after an unclear commit or for more numbers, reports the new
// epoch to Config.OnEpoch. If the store is not shared, another node could get the same epoch, so a shard
// that would have to reload gives up its lease instead, and calls Config.OnFenced.

// Lease is the right to serve a shard until a point in time.
type Lease struct {
	Shard uint32
	// Epoch is the shard's epoch, which the store already has. The epoch is higher than every epoch
	// under which this node has served the shard.
	Epoch uint64
	// Time is the shard's clock as recorded in the store, in Unix milliseconds.
	Time int64
	// Until is when the lease ends, by Config.Clock. No reply is sent under the lease after that
	// time.
	Until time.Duration
}

// Serve starts a lease term, in which the shard reloads its states and replies under the lease.
// Serve returns immediately. Call Revoke for the previous term first. If Revoke has not been
// called, Serve ends the previous term itself, and loses the writes that were acknowledged but are
// not durable. A shard does not reload if it is being served without a lease and has already raised
// its epoch for this lease; see [Runtime.Confirm].
//
// Serve, Extend, Revoke and Drain must not be called concurrently for the same shard. As an
// exception, Serve, Extend and Revoke may be called while Drain is waiting.
func (r *Runtime) Serve(l Lease) {
	t := epochs.NewLeaseTerm(l.Epoch, l.Until)
	s := r.shards[l.Shard]
	if !r.cfg.Leased || r.life.stopping.Load() {
		return
	}
	if last := s.ownership.granted.Load(); last != nil && r.cfg.Witness != nil && s.ownership.epoch() == l.Epoch {
		last.Extend(l.Until)
		if !last.Revoked() {
			return // the shard was served without a lease, and its term continues
		}
	}
	s.ownership.granted.Store(t)
	s.box.post(func() { s.ownership.serve(t, l) })
}

// Extend moves the end of the shards' leases to a later time.
func (r *Runtime) Extend(shards []uint32, until time.Duration) {
	for _, id := range shards {
		if t := r.shards[id].ownership.granted.Load(); t != nil {
			t.Extend(until)
		}
	}
}

// Revoke ends the shard's lease term, if the term began with the given epoch or a lower epoch. The
// shard sends no more results: writes in progress get OUTCOME_UNKNOWN. Reads get NOT_OWNER, and so
// do calls that have had no turn. If the store is not durable, acknowledged changes are written
// first, and [Runtime.Raise] waits for that write. Revoke itself returns immediately. It does
// nothing if the term has already ended or began with a higher epoch.
func (r *Runtime) Revoke(shard uint32, epoch uint64) {
	s := r.shards[shard]
	if t := s.ownership.granted.Load(); t != nil && epoch >= t.FirstEpoch {
		t.Revoke()
		s.box.post(func() { s.ownership.revoke(t) })
	}
}

// Raise raises epochs in the store; see [storage.Store]. If the store is not durable, Raise first
// waits until revoked terms have written the changes that they acknowledged, because the new epoch
// would fence those commits.
func (r *Runtime) Raise(ctx context.Context, requests []storage.Raise) ([]storage.Raised, error) {
	for i := range requests {
		if r.durable {
			break
		}
		t := r.shards[requests[i].Shard].ownership.granted.Load()
		if t == nil || !t.Revoked() {
			continue
		}
		if !workers.Receive(ctx, t.Ended) {
			return nil, ctx.Err()
		}
	}
	raised := make([]storage.Raised, len(requests))
	remaining, err := r.raiseServed(ctx, requests, raised)
	if err != nil || len(remaining) == 0 {
		return raised, err
	}
	others := make([]storage.Raise, len(remaining))
	for n, i := range remaining {
		others[n] = requests[i]
	}
	answers, err := epochs.Raise(ctx, r.store, others)
	if err != nil {
		return nil, err
	}
	for n, i := range remaining {
		raised[i] = answers[n]
		if answers[n].OK {
			r.shards[requests[i].Shard].ownership.takeover.Store(new(answers[n]))
		}
	}
	return raised, nil
}

// serve starts a lease term.
func (o *ownership) serve(t *epochs.LeaseTerm, l Lease) {
	s := o.shard
	switch {
	case t.Revoked(), o.phase == closed:
		close(t.Ended)
		return
	case l.Epoch <= o.epoch():
		s.rt.log.Error("lease ignored: its epoch is not above the previous one", slog.Any("shard", s.id),
			slog.Uint64("epoch", l.Epoch), slog.Uint64("last_epoch", o.epoch()), slog.Uint64("last", o.epoch()))
		t.Revoke()
		close(t.Ended)
		s.rt.ownershipEvents.Fenced(s.id, l.Epoch, o.epoch())
		return
	case o.term != nil:
		o.endTerm(errNotOwner)
		if o.phase == closed {
			close(t.Ended)
			return
		}
	}
	o.term, o.refusal = t, nil
	if !s.rt.durable {
		s.gate.force()
	}
	o.activate(l.Epoch, l.Time)
}

// revoke ends a lease term. If the store is not durable, revoke drains the shard first.
func (o *ownership) revoke(t *epochs.LeaseTerm) {
	refusal := errNotOwner
	if o.phase == frozen {
		refusal = errMoving
	}
	switch {
	case o.term != t, o.phase == draining:
	case o.shard.rt.durable || o.phase == raising:
		o.endTerm(refusal)
	default:
		o.startDraining(refusal)
	}
}

// startDraining ends the lease term as soon as the turns that have run are durable. The calls that
// are still waiting then fail with the given error.
func (o *ownership) startDraining(refusal *failure.Error) {
	s := o.shard
	o.enter(draining)
	o.refusal, s.transitions.frozen = refusal, nil
	s.waits.failSlow(refusal)
	s.rt.lanes.Of(s.id).Hurry()
}

// continueDrain completes the freeze, or ends the term of a draining shard, once no work remains.
func (o *ownership) continueDrain() {
	switch {
	case o.phase == frozen:
		o.checkFrozen()
	case o.remainingWork() == nil:
		o.noteValidToEnd()
		o.endTerm(o.refusal)
	}
}

// noteValidToEnd records whether the lease was still valid after the term's last turn. The validity
// cannot be determined later, because the lease is revoked once the shard is drained.
func (o *ownership) noteValidToEnd() {
	if o.shard.rt.leases.Valid(o.term) {
		o.term.SetValidToEnd(true)
	}
}

// releaseAfterDefect ends a lease term after a defect. The shard must not raise its own epoch,
// because other nodes do not see this store. The lease owner must choose the next epoch.
func (o *ownership) releaseAfterDefect(why error) {
	s := o.shard
	epoch := o.epoch()
	s.rt.log.Error("shard released after an internal error", slog.Any("shard", s.id), slog.Uint64("epoch", epoch), slog.Any("err", why))
	o.fence(epoch)
}

// endTerm ends the lease term immediately. Pending replies are withheld. Calls that have had no
// turn fail with the given error, and later calls fail with NOT_OWNER.
func (o *ownership) endTerm(refusal *failure.Error) {
	s := o.shard
	o.enter(idle)
	o.refusal = refusal
	s.endActivation(errLeaseExpired)
	o.deferred.fail(refusal)
	o.refusal = nil
	o.closeTerm()
	if o.shutDownDone != nil {
		o.close()
	}
}

// closeTerm wakes the goroutines that wait for the end of the lease term.
func (o *ownership) closeTerm() {
	if t := o.term; t != nil {
		o.term = nil
		t.Revoke()
		close(t.Ended)
	}
}

// HasLease reports whether this node's lease on a shard is valid now, so that no other node can have
// committed to the shard since the lease term began.
func (r *Runtime) HasLease(shard uint32) bool {
	t := r.shards[shard].ownership.grantedTerm()
	return t != nil && t.Lasts(r.cfg.Clock()) && !r.leases.Distrusted.Load()
}

// onLeaseExpired withholds the replies of the quantum, and blocks turns until the lease is extended.
// The term continues, because the renewal may merely be late. The watches end, because their
// topics may now have missed an event.
func (o *ownership) onLeaseExpired() {
	s := o.shard
	if o.term.NoteExpiry(s.rt.cfg.Clock()) {
		s.rt.log.Warn("replies withheld: the lease has expired", slog.Any("shard", s.id), slog.Uint64("epoch", o.term.FirstEpoch))
	}
	s.replies.withhold(s.replies.outgoing.take())
	s.ownershipInDoubt()
}

// leaseExpired reports whether the lease was seen to have ended, and has not been extended since.
// It does not read the clock.
func (o *ownership) leaseExpired() bool { return o.term != nil && o.term.Expired() }

// witnessed reports whether the shard is leased, and the store can prove its ownership instead.
func (o *ownership) witnessed() bool { return o.term != nil && o.shard.rt.cfg.Witness != nil }

const movingRetryAfter = 50 * time.Millisecond

var (
	errMoving       = failure.New(failure.Moving, "the key's shard is moving to another node; nothing was done").After(movingRetryAfter)
	errLeaseExpired = failure.New(failure.OutcomeUnknown, "this node may have lost the key's shard before it could reply; the operation may have been applied")
)
