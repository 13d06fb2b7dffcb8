package actors

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file serves the requests that the shards of a transaction send each other:
//
//   - Prepare runs a participant's steps, and holds its grain.
//   - Finish commits or aborts a hold.
//   - Outcome asks the home whether a hold has committed.
//   - Erase and AwaitPurge extend the purge of a grain to the stored results of its transactions; see
//     dedup_purge.go.
//   - Fence records the token under which a transaction is repeated; see guard_repeat.go.

// holdCall is the work of a HoldRequest. The call's command for a Prepare is the grain's part of the
// transaction.
type holdCall struct {
	request  *quernv1.HoldRequest
	response *quernv1.HoldResponse
	userCode bool // the request runs handlers of a user-defined kind
	// steps and results belong to the latest run of the steps.
	steps   []Step
	results *quernv1.TransactionServiceCommitResponse
}

// fillHold continues newCall for a HoldRequest.
func (r *Runtime) fillHold(op *Operation, in *quernv1.HoldRequest, index int) (*call, error) {
	out, ok := op.Reply.(*quernv1.HoldResponse)
	if !ok || in.GetStep() == nil || op.Session.ID != "" {
		return nil, failure.New(failure.InvalidField, "the request about a hold is malformed")
	}
	if in.GetOutcome() == nil && in.GetErase() == nil {
		index = r.catalog.KnownIndex(in.GetKind())
		if index < 0 || (r.catalog.IsDropped(index) && in.GetFinish() == nil) {
			return nil, r.catalog.Unknown(in.GetKind())
		}
		if k := &r.kinds[index]; !mayBeHeld(k.kind, k.userCode) {
			return nil, failure.New(failure.InvalidField, "a %s cannot be held", in.GetKind())
		}
	}
	command := op.Command
	if p := in.GetPrepare(); p != nil {
		command = new(quernv1.TransactionServiceCommitRequest)
		if err := codec.Unmarshal(p.GetTransaction(), command); err != nil {
			return nil, failure.Wrap(err, failure.InvalidField, "cannot decode the transaction")
		}
	}
	hc := &holdCall{request: in, response: out, userCode: in.GetPrepare() != nil && r.kinds[index].userCode}
	return r.newRequest(op, index, hc, handles.TransactionCommit.Procedure, command), nil
}

// needs asks for no grain, because each request has its own rules for loads, holds and expiry.
func (hc *holdCall) needs() needs {
	if hc.userCode {
		return needsRepeat | needsWorker
	}
	return needsRepeat
}

func (hc *holdCall) turn(s *shard, _ *grain, c *call) {
	hs, in := &s.holds, hc.request
	c.epoch = s.ownership.epoch()
	switch {
	case in.GetOutcome() != nil:
		s.transactions.outcomeTurn(c, in.GetOutcome(), hc.response)
	case in.GetFinish() != nil:
		hs.finish(c, in.GetFinish())
	case in.GetErase() != nil:
		s.dedup.eraseTurn(c, in.GetErase())
	case in.GetFence() != nil:
		hs.fenceTurn(s.residents.find(c.kindIndex, c.key), c, in.GetFence())
	case in.GetPrepare() == nil:
		hs.awaitPurge(s.residents.find(c.kindIndex, c.key), c)
	case s.residents.memoryFull(c.kindIndex, c.key):
		s.refuse(c, errMemoryFull)
	default:
		hs.prepare(s.residents.find(c.kindIndex, c.key), c, hc)
	}
}

// awaitLoad reports whether a call has to wait until its grain, or the given tables, have been loaded.
func (hs *holds) awaitLoad(g *grain, c *call, guards, inbox bool) bool {
	s := hs.shard
	if !s.residents.needsLoad(g, guards, inbox) {
		return false
	}
	g.extras().loadWaiters.add(&s.waiting, c)
	return true
}

// awaitPurge completes a call once its grain is not being purged, and has no hold that would purge it.
func (hs *holds) awaitPurge(g *grain, c *call) {
	s := hs.shard
	switch {
	case hs.awaitResults(g, c, false):
	case g.is(held) && slices.ContainsFunc(g.extra.hold.GetEffects().GetMessages(), (*storev1.SentMessage).GetPurge):
		hs.await(g, c)
	default:
		s.ownership.reply(c, nil)
	}
}

// awaitResults is like awaitLoad, but also waits while the grain's results are being erased.
func (hs *holds) awaitResults(g *grain, c *call, guards bool) bool {
	s := hs.shard
	loads := s.residents.needsLoad(g, guards, false)
	if !s.dedup.mayBePurging(g) && !loads {
		return false
	}
	g.extras().loadWaiters.add(&s.waiting, c)
	return true
}

// prepare runs a participant's steps on a copy of its state, and holds the grain. The reply waits until the hold is
// durable. Even a grain that is only read is held, or it could change before the decision.
func (hs *holds) prepare(g *grain, c *call, hc *holdCall) {
	s, in := hs.shard, hc.request.GetPrepare()
	if c.finished {
		if !hs.awaitLoad(g, c, false, true) {
			k, stored := s.transactions.finishOffShard(g, c)
			hs.answerPrepare(g, c, k, stored, hc)
		}
		return
	}
	k, guarded, err := hs.compose(c, hc)
	if err != nil {
		c.complete(err)
		return
	}
	if (in.GetReceipt() != nil && hs.awaitResults(g, c, guarded)) || hs.awaitLoad(g, c, guarded, false) {
		return
	}
	if g.is(held | busy) {
		switch {
		case !in.GetAlone() || hs.isHolder(g, in.GetAttempt()):
			hc.response.Status = quernv1.HoldStatus_HOLD_STATUS_CONFLICT
			c.complete(nil)
		case !hs.contend(g, c, in.GetAttempt(), c.deadline, true):
			c.complete(errWaitTimeout)
		}
		return
	}
	if c.arrival.number != 0 && s.mail.runEarlierFirst(g, c) { // or a series of holds would starve the messages
		return
	}
	if !s.admission.admitCall(&admissionRequest{at: atSteps, call: c, steps: hc.steps}) {
		return
	}
	var stored *storev1.Effects
	s.transactions.runSteps(g, c, k)
	if k.pending {
		stored, k.err = s.transactions.endForHold(k)
	}
	if k.missed() {
		k, _, _ = hs.compose(c, hc)
		s.waits.beginSlow(g, c, s.transactions.newOffShard(g, c, k), nil)
	} else {
		hs.answerPrepare(g, c, k, stored, hc)
	}
	s.crashes.End()
}

// isHolder reports whether an attempt holds a grain. A Prepare that has arrived twice must not wait for itself.
func (hs *holds) isHolder(g *grain, attempt *storev1.Attempt) bool {
	return g.is(held) && hs.attemptOf(g).GetNumber() == attempt.GetNumber() && hs.attemptOf(g).GetHome() == attempt.GetHome()
}

// compose returns a new run of the steps of a Prepare, and reports whether any step has a guard.
func (hs *holds) compose(c *call, h *holdCall) (k *stepRun, guarded bool, err error) {
	rt, in := hs.shard.rt, h.request.GetPrepare()
	h.results = new(quernv1.TransactionServiceCommitResponse)
	if h.steps, err = rt.compose(rt.kinds[rt.catalog.Index(handles.KindTransaction)].composer, c.key, c.command, h.results); err != nil {
		return nil, false, err
	}
	k = &stepRun{copies: true, identity: &kind.Identity{Of: in.GetId()}, stepIndexes: in.GetSteps(), steps: make([]*Step, len(h.steps))}
	for i := range h.steps {
		st := &h.steps[i]
		if st.KindIndex != c.kindIndex || st.Key != c.key || len(k.stepIndexes) != len(h.steps) {
			return nil, false, failure.New(failure.InvalidField, "the steps do not belong to %s", c.key)
		}
		k.steps[i], guarded = st, guarded || st.Guarded()
	}
	return k, guarded, nil
}

// answerPrepare answers a Prepare whose steps have run. It stores a hold if they have succeeded, and reports their error
// otherwise.
func (hs *holds) answerPrepare(g *grain, c *call, k *stepRun, stored *storev1.Effects, hc *holdCall) {
	s, out := hs.shard, hc.response
	if k.lacksInbox() {
		s.mail.awaitInbox(g, c)
		return
	}
	h := &storev1.Hold{Number: s.numbers.next(), AtMs: s.now(), Attempt: hc.request.GetPrepare().GetAttempt(), Effects: stored}
	if c.finished {
		h.Number = c.slow.number // a purge spares the messages that have arrived during the run
		s.waits.leaveSlow(c.slow)
	}
	var encoded []byte
	err := k.err
	if err == nil {
		encoded, err = proto.Marshal(h)
		if err != nil {
			err = failure.Wrap(err, failure.HandlerFailed, "cannot encode the effects: %v", err)
		}
	}
	if err == nil {
		err = checkSizes(stored.SizeVT(), hc.results.SizeVT())
	}
	if err == nil {
		err = hs.checkMemory(stored)
	}
	switch refusal, _ := err.(*failure.Error); {
	case err == nil:
		hs.add(g, &hold{Hold: h, state: k.changedState(), askAt: int64(time.Since(clockOrigin) + askAfter)})
		s.indexes.setHold(g, h, encoded)
		c.wrote = true
		out.Status = quernv1.HoldStatus_HOLD_STATUS_HELD
		out.Number = h.GetNumber()
		out.Results = hc.results
		s.grainHeld(g)
	case isNoAnswer(err) || k.transient:
		s.gate.answer(g, 0, c, err)
		return
	default:
		out.Status = quernv1.HoldStatus_HOLD_STATUS_REFUSED
		out.Refusal = storedRefusal(refusal)
		out.Step = k.stepIndexes[k.failed]
	}
	if in := hc.request.GetPrepare(); in.GetReceipt() != nil && isKept(err) && (err != nil || slices.ContainsFunc(hc.steps, hasData)) {
		of := in.GetReceipt()
		receipt := record.NewReceipt(in.GetAttempt().GetHome(), of.GetIdempotencyKey(), of.GetRequestHash())
		s.dedup.keepReceipt(g, &storedReceipt{Receipt: receipt, keptFor: of.GetKeptFor()})
		c.wrote = true
	}
	s.gate.answer(g, 0, c, nil)
}

// finish ends the hold that a request names, if the grain still has it. The reply waits at the gate, because
// the home then forgets its decision.
func (hs *holds) finish(c *call, in *quernv1.HoldFinish) {
	s := hs.shard
	if s.ownership.epoch() < in.GetNumber()>>epochs.Shift { // a former owner, which would not find the hold
		c.complete(errNotOwner)
		return
	}
	g := s.residents.find(c.kindIndex, c.key)
	found := g.is(held) && g.extra.hold.GetNumber() == in.GetNumber()
	var e *storev1.Effects
	if found && in.GetCommit() {
		e = g.extra.hold.GetEffects()
	}
	guards, inbox := tablesFor(e)
	if hs.awaitLoad(g, c, guards, inbox) {
		return
	}
	if found {
		h := g.extra.hold
		hs.noteOutcome(h.GetNumber(), in.GetCommit())
		hs.release(g)
		s.indexes.setHold(g, nil, nil)
		if e != nil {
			s.effects.adopt(s, g, e, h.state, kind.Moment{Number: h.GetNumber(), At: h.GetAtMs()})
		}
		s.grainFreed(g, c.kindIndex)
		c.wrote = true
	}
	s.gate.answer(g, 0, c, nil)
}
