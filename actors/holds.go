package actors

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/txn"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/invariants"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// holds is the part that locks grains for transactions, as the participant's side of two-phase commit. The
// coordinator is the transaction's home, which is the shard of its key; see transactions_attempt.go.
//
// A hold is the prepared state of one grain. The transaction's steps have run on a copy of the state, and their
// effects are stored in the header of the old state's record (record.StateHeader). The hold ends when the home reports
// the outcome: a commit applies the effects, and an abort discards them. If no report arrives, the shard asks the
// home. Until the hold ends, no handler runs on the grain, not even a read, because the transaction may already
// have been acknowledged.
type holds struct {
	part
	// Invariant: a resident grain is listed, at the index of its hold, if and only if it has the flag held.
	grains []*grain
	// n is the length of grains, and oldest is the oldest hold at the last sweep, or nil. Other goroutines
	// read these fields.
	n      atomic.Int32
	oldest atomic.Pointer[kind.Hold]
	// outcomes maps the number of each hold that has ended since the last successful commit to whether its transaction
	// has committed; see noteOutcome.
	outcomes map[uint64]bool
	// retryAt is when the shard may try again to end those holds, as the time since clockOrigin.
	retryAt int64
	// lockQueues orders the calls of the transactions that wait for grains; see holds_lockqueue.go. Invariant: queued
	// has the same calls, so that they count toward the limit on parked calls.
	lockQueues txn.LockQueues[*call]
	queued     waitQueue
}

func (hs *holds) audit(a *audit) {
	a.parked += hs.queued.len()
	a.require("holds.lockQueues", hs.lockQueues.Any() == (hs.queued.len() > 0))
	for i, g := range hs.grains[:min(len(hs.grains), auditLimit)] {
		a.require("holds.grains", g.is(held) && !g.is(dropped) && g.extra.hold.index == i)
	}
}

// hold is the hold of a resident grain, which is not evicted meanwhile.
type hold struct {
	*storev1.Hold

	state State // the state after a commit, or nil if it does not change
	index int
	bytes int64         // its part of workMemory.holds
	began time.Duration // when the hold was made or loaded, since clockOrigin
	// askAt is when to ask the home about the outcome, as the time since clockOrigin.
	askAt  int64
	asking bool
	calls  waitQueue // the calls that wait for the hold to end, other than those of transactions
	// decided is set if the store has refused to end the hold, and commits is then its outcome.
	decided, commits bool
}

const (
	// askAfter is the age of a hold at which the shard first asks for its outcome, and the interval of later requests.
	askAfter = 200 * time.Millisecond
	// holdWaitTimeout is how long a call waits for a held grain. It exceeds the time in which a lost node is replaced.
	holdWaitTimeout = 10 * time.Second
)

// mayBeHeld reports whether the records of a kind may have a header, and therefore a hold. A lock may
// not, because its waiters and its lease would not wait for the hold.
func mayBeHeld(k Kind, userCode bool) bool {
	return userCode || k.Name() == handles.KindCounter || k.Name() == handles.KindMap
}

// install restores the stored hold of a grain that has just been loaded. The next sweep asks for its outcome.
func (hs *holds) install(g *grain, stored []byte) error {
	if stored == nil {
		return nil
	}
	decoded, err := record.DecodeHold(stored)
	if err != nil {
		return undecodable(g, err)
	}
	h := &hold{Hold: decoded, askAt: int64(time.Since(clockOrigin))}
	h.state, err = decodeState(g, h.GetEffects()) // a later version of the kind may have written it
	if err != nil {
		return undecodable(g, err)
	}
	hs.recallOutcome(h)
	hs.add(g, h)
	return nil
}

func (hs *holds) add(g *grain, h *hold) {
	h.index = len(hs.grains)
	h.began = time.Since(clockOrigin)
	hs.grains = append(hs.grains, g)
	hs.n.Store(int32(len(hs.grains)))
	g.extras().hold = h
	g.set(held)
	h.bytes = holdBytes(h.GetEffects())
	hs.count(h.bytes)
}

// countedHoldBytes is the size from which the effects of a hold count toward workMemory.holds. The limits on calls bound the others.
const countedHoldBytes = 4 << 10

// holdBytes returns how much a hold with the given effects counts toward workMemory.holds.
func holdBytes(stored *storev1.Effects) int64 {
	if bytes := stored.SizeVT(); bytes >= countedHoldBytes {
		return int64(bytes)
	}
	return 0
}

func (hs *holds) count(change int64) {
	if change != 0 { // all shards share the counter
		hs.shard.rt.work.holds.Add(change)
	}
}

// checkMemory returns an error if the node has no memory for another hold.
func (hs *holds) checkMemory(stored *storev1.Effects) error {
	work, bytes := &hs.shard.rt.work, holdBytes(stored)
	if total := work.holds.Load() + bytes; bytes > 0 && total > work.room {
		return failure.New(failure.Overloaded, "the changes of unfinished transactions use too much of the node's memory budget: %d bytes, limit %d; "+
			"nothing was done; try again later, or change less in one transaction", total, work.room).After(fullRetryAfter)
	}
	return nil
}

// release ends a hold in memory. The calls that have waited for the grain run before any others.
func (hs *holds) release(g *grain) {
	h := g.extra.hold
	hs.shard.rt.activity.released(g, h.began)
	last := len(hs.grains) - 1
	moved := hs.grains[last]
	hs.grains[h.index], moved.extra.hold.index = moved, h.index
	hs.grains = slices.Delete(hs.grains, last, last+1)
	hs.n.Store(int32(last))
	if last == 0 {
		hs.oldest.Store(nil)
	}
	hs.count(-h.bytes)
	g.extra.hold = nil
	g.clear(held)
	hs.resumeWaiters(g, &h.calls)
}

// dropped is called when a grain leaves memory. Only a rollback drops a held grain.
func (hs *holds) dropped(g *grain) {
	if g.is(held) {
		hs.release(g)
	}
}

// attemptOf returns the attempt that holds a grain.
func (*holds) attemptOf(g *grain) *storev1.Attempt { return g.extra.hold.GetAttempt() }

// age returns how long a grain has had its hold.
func (hs *holds) age(g *grain) time.Duration {
	return time.Duration(hs.shard.now()-g.extra.hold.GetAtMs()) * time.Millisecond
}

// cancels reports whether a grain has a hold that may cancel one of its tasks.
func (*holds) cancels(g *grain) bool {
	return g.is(held) && slices.ContainsFunc(g.extra.hold.GetEffects().GetMessages(), func(m *storev1.SentMessage) bool {
		return m.GetCancel() || m.GetName() != ""
	})
}

// accept reports whether a call may have its turn although its grain is held. If not, accept has queued or
// failed the call.
func (hs *holds) accept(g *grain, c *call) bool {
	if !c.usesState() || hs.acceptRead(g, c) {
		return true
	}
	hs.await(g, c)
	return false
}

// usesState reports whether a call would run a handler on its grain, or reveal the state.
func (c *call) usesState() bool {
	if c.work != nil {
		return c.needs&needsUnheld != 0
	}
	return !c.finished && !c.asksRuntime()
}

// asksRuntime reports whether a call only asks what its grain is waiting for.
func (c *call) asksRuntime() bool {
	q, ok := c.command.(*quernv1.GrainCommand)
	return ok && c.work == nil && c.readOnly && (q.GetMethod() == kind.MethodHold || q.GetMethod() == kind.MethodWaits)
}

// answerForHeld replaces shard.runHandler for a held grain. Every path that runs a handler must have waited
// for the hold.
func (hs *holds) answerForHeld(g *grain, c *call) (changed bool, err error) {
	s := hs.shard
	s.effects.discard() // not even a fencing token may change
	if c.asksRuntime() && g.kind.userCode {
		return s.aboutGrain(g, c)
	}
	if invariants.Enabled {
		invariants.Fail(fmt.Sprintf("a turn of the held grain %s in shard %d", g.key, s.id))
	}
	s.rt.log.Error("bug: a turn has begun on a grain that a transaction holds", slog.String("kind", g.kind.kind.Name()), slog.String("key", g.key), slog.String("stack", string(debug.Stack())))
	return false, failure.New(failure.Overloaded, "%s is held by a transaction; nothing was done", g.key).After(askAfter)
}

// await queues a call until its grain is neither held nor busy, or fails the call.
func (hs *holds) await(g *grain, c *call) {
	switch s := hs.shard; {
	case !c.beginWait(0):
		hs.giveUp(g, c)
	case !g.is(held):
		s.waits.awaitSlow(g, c)
	case s.ownership.stopping(), s.rt.life.noWaits.Load():
		c.complete(errStopping)
	case s.crowded(&g.extra.hold.calls):
		s.refuse(c, failure.New(failure.Overloaded, "%s is held by a transaction, and %d calls are waiting for it", g.key, g.extra.hold.calls.len()).After(fullRetryAfter))
	default:
		s.mail.noteArrival(c)
		g.extra.hold.calls.add(&s.parked, c)
	}
}

// giveUp fails a call that has waited too long for a held or busy grain.
func (hs *holds) giveUp(g *grain, c *call) {
	why := "is busy with a slow handler"
	if h := hs.describe(g); h != nil {
		why = fmt.Sprintf("is held by a transaction whose home, %q in shard %d, does not respond or is overloaded", h.Home, h.Shard)
	}
	hs.shard.refuse(c, failure.New(failure.Overloaded, "%s/%s %s; nothing was done", g.kind.kind.Name(), g.key, why).After(time.Second))
}

// beginWait prepares a call for a wait. It returns false if the call has already waited for holdWaitTimeout, or
// if limit has passed. The limit is a time since clockOrigin, or 0 for none.
func (c *call) beginWait(limit int64) bool {
	now := int64(time.Since(clockOrigin))
	c.waitUntil = host.Earlier(host.Earlier(c.waitUntil, limit), now+int64(holdWaitTimeout))
	if c.waitUntil <= now {
		return false
	}
	c.plain = false
	c.client = nil
	c.noteWait()
	return true
}

// any reports whether a grain is held. Any goroutine may call it.
func (hs *holds) any() bool { return hs.n.Load() > 0 }

// heldGrains returns the number of held grains on this node.
func (r *Runtime) heldGrains() (n int) {
	for _, s := range r.shards {
		n += int(s.published.Load().holds.n.Load())
	}
	return n
}

// OldestHold returns the hold that has lasted longest on this node, or the zero value.
func (r *Runtime) OldestHold() (oldest kind.Hold) {
	for _, s := range r.shards {
		if h := s.published.Load().holds.oldest.Load(); h != nil && h.Seconds > oldest.Seconds {
			oldest = *h
		}
	}
	return oldest
}

// describe returns nil if the grain, which may be nil, is not held.
func (hs *holds) describe(g *grain) *kind.Hold {
	if g == nil || !g.is(held) {
		return nil
	}
	s, home := hs.shard, hs.attemptOf(g).GetHome()
	return &kind.Hold{
		Kind: s.rt.catalog.CurrentName(g.kind.kind.Name()), Key: g.key,
		Home: home, Shard: keyspace.Shard(home, uint32(len(s.rt.shards))),
		Seconds: float64(s.now()-g.extra.hold.GetAtMs()) / 1000,
	}
}

// sweep runs periodically. It asks for the outcomes of old holds, and resumes the waiting calls that have timed out
// or were canceled, so that they fail.
func (hs *holds) sweep() {
	s, now := hs.shard, int64(time.Since(clockOrigin))
	var oldest *grain
	var asking []*grain
	for _, g := range hs.grains {
		h := g.extra.hold
		if oldest == nil || h.GetAtMs() < oldest.extra.hold.GetAtMs() {
			oldest = g
		}
		ended := h.calls.extract(func(c *call) bool { return c.waitUntil <= now || c.abandoned() || s.deadlinePassed(c) })
		ended.resume()
		if !h.asking && h.askAt <= now && s.ownership.is(serving) && !s.ownership.stopping() {
			asking = append(asking, g)
		}
	}
	hs.oldest.Store(hs.describe(oldest))
	for _, g := range asking {
		hs.ask(g)
	}
}

// ask asks the home of a hold for its outcome, and finishes the hold if there is one.
func (hs *holds) ask(g *grain) {
	s, h := hs.shard, g.extra.hold
	h.asking = true
	name, key := g.kind.kind.Name(), g.key
	s.activation.inBackground(readTimeout, func(ctx context.Context) func() {
		_, _ = inspectedNode{s.rt}.ResolveHold(ctx, name, key, h.Hold) // the next question repeats whatever has failed
		return func() { h.asking, h.askAt = false, int64(time.Since(clockOrigin)+askAfter) }
	})
}

// LoadGrain makes the owner of a grain load it, and so ask for the outcome of its hold.
func (n inspectedNode) LoadGrain(ctx context.Context, kind, key string) {
	n.sendHolds(ctx, txn.FinishRequests(false, &storev1.DecidedHold{Kind: kind, Key: key}))
}

// stop fails the waiting calls, because the node is stopping.
func (hs *holds) stop() {
	hs.lockQueues.Clear()
	hs.queued.fail(errStopping)
	for _, g := range hs.grains {
		g.extra.hold.calls.fail(errStopping)
	}
}

// reset passes the waiting calls to the next activation.
func (hs *holds) reset() {
	hs.lockQueues.Clear()
	hs.shard.ownership.deferAll(&hs.queued)
	for _, g := range hs.grains {
		hs.shard.ownership.deferAll(&g.extra.hold.calls)
		hs.count(-g.extra.hold.bytes)
	}
}

// If the store refuses the commit that ends a hold, as on a full disk, the grain is loaded with the hold
// again. But the outcome is final, and both the hold and the decision are durable. The shard therefore
// remembers the outcome, and serves reads as if the hold had ended. Writes wait for the next attempt to end it.

// noteOutcome remembers the outcome of a hold that is ending, until a commit succeeds.
func (hs *holds) noteOutcome(number uint64, commit bool) {
	if hs.outcomes == nil {
		hs.outcomes = make(map[uint64]bool)
	}
	hs.outcomes[number] = commit
}

// committed forgets the outcomes. If the end of a hold is rolled back after all, the shard asks again.
func (hs *holds) committed() { clear(hs.outcomes) }

// rollback delays the next attempt to end a hold. Each failed attempt unloads the grain, which interrupts the
// reads that wait for entries.
func (hs *holds) rollback() { hs.retryAt = int64(time.Since(clockOrigin) + txn.RetryDelay) }

// recallOutcome gives a hold that has just been loaded its outcome, if that is known.
func (hs *holds) recallOutcome(h *hold) {
	h.commits, h.decided = hs.outcomes[h.GetNumber()]
	if h.decided {
		h.askAt = hs.retryAt
	}
}

// servesRead reports whether a call reads a held grain whose outcome is known, and which is not about to be purged.
func (hs *holds) servesRead(g *grain, c *call) bool {
	return g.extra.hold.decided && hs.shard.isRead(c) && !g.is(purgePending)
}

// acceptRead reports whether a call is a read that need not wait for the hold of its grain. If so, the
// grain has the state that follows the hold.
func (hs *holds) acceptRead(g *grain, c *call) bool {
	if !hs.servesRead(g, c) {
		return false
	}
	h := g.extra.hold
	if h.commits && h.state != nil { // storing it beside the hold would do no harm
		hs.shard.residents.adoptState(g, h.state)
		h.state = nil
	}
	return !hs.shard.isDue(g) // an expiry is a write
}

// decidedChanges returns the changes to collections that a read of a grain must see, or nil.
func (*holds) decidedChanges(g *grain) *storev1.CollectionChanges {
	if !g.is(held) || !g.extra.hold.commits {
		return nil
	}
	return g.extra.hold.GetEffects().GetCollections()
}

// ResolveHold asks the home of a hold for its outcome, and finishes the hold if there is one. If the store
// refuses to end the hold, ResolveHold returns the outcome and that error.
func (n inspectedNode) ResolveHold(ctx context.Context, kind, key string, h *storev1.Hold) (commits bool, refused error) {
	name := record.HoldName(kind, key, h)
	question := txn.OutcomeRequest(h.GetAttempt(), name)
	n.sendStage(ctx, []*handles.Operation{question})
	status := txn.Reply(question).GetStatus()
	if status == quernv1.HoldStatus_HOLD_STATUS_UNSPECIFIED {
		return false, nil
	}
	commits = status == quernv1.HoldStatus_HOLD_STATUS_COMMIT
	finish := txn.FinishRequests(commits, name)[0]
	n.sendHolds(ctx, []*handles.Operation{finish})
	// Any other error leaves open whether the hold has already ended, in which case the answer means nothing.
	if finish.Err == nil || !tag.StoreRefused.In(asFailure(finish.Err)) {
		return false, nil
	}
	return commits, finish.Err
}
