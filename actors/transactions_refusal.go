package actors

import (
	"sync/atomic"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/verdicts"
)

// This file ends a transaction in which a step has failed.
//
// Usually the earliest failure is the transaction's error, and the later steps need not run. But if that failure means
// "not now", the caller must learn how long to wait for all its grains. So the other grains run their steps too. The
// error is then the refusal with the longest wait, and has the verdict of each operation as a detail. The replies of
// the undone steps stay secret, or a caller could have them without the changes that pay for them.

// verdict is what is known about the steps of one participant.
type verdict struct {
	known  bool
	failed stepError // the zero value if all steps have succeeded
}

// isNotNow reports whether err is a refusal with a delay. The full window of a counter is none, so it carries no verdicts.
func isNotNow(err error) bool {
	e, _ := err.(*failure.Error)
	return e.NotNow() && e.Reason == failure.Refused
}

// needsVerdictOf reports whether a step must run although e has happened.
func (e stepError) needsVerdictOf(step uint32) bool { return step <= e.step || isNotNow(e.err) }

// refuse notes the failure that a participant has reported instead of a hold.
func (t *transaction) refuse(p *participant, e stepError) {
	p.verdict = verdict{known: true, failed: e}
	if t.refusal.err == nil || e.step < t.refusal.step {
		t.refusal = e
	}
}

// noteVerdicts precedes the end of an attempt in which a participant has refused. The argument lists those that were asked last.
func (t *transaction) noteVerdicts(asked []*participant) {
	for _, p := range asked {
		p.asked = true
	}
	for i := range t.participants {
		if p := &t.participants[i]; p.hold != 0 {
			p.asked, p.verdict = true, verdict{known: true}
		}
	}
}

// unasked returns the participants that a refused transaction has yet to ask for their verdicts.
func (t *transaction) unasked() (participants []*participant) {
	for i := range t.participants {
		if p := &t.participants[i]; p.prepares && !p.asked && isNotNow(t.refusal.err) {
			participants = append(participants, p)
		}
	}
	return participants
}

// forgetRefusal makes the transaction ask all participants again.
func (t *transaction) forgetRefusal() {
	t.refusal = stepError{}
	for i := range t.participants {
		p := &t.participants[i]
		p.asked, p.verdict = false, verdict{}
	}
}

// finalVerdict returns the participant's verdict at the end of a deciding turn.
func (p *participant) finalVerdict() verdict {
	switch k := &p.run; {
	case p.hold != 0, k.pending:
		return verdict{known: true}
	case k.err != nil && !k.missed() && !k.lacksInbox():
		return verdict{known: true, failed: k.failure()}
	default:
		return p.verdict
	}
}

// refusalOf returns the error of a transaction, given its earliest failure. The steps must not have been undone yet.
func (tx *transactions) refusalOf(c *call, first stepError) error {
	if !isNotNow(first.err) {
		err := blame(c.steps, int(first.step), first.err)
		if isTokenRefusal(&c.steps[first.step], first.err) {
			return tx.shard.guards.blameToken(err)
		}
		return err
	}
	all := make([]verdicts.Verdict, len(c.steps))
	longest, at := asFailure(first.err), first.step
	for i := range c.txn.participants {
		p := &c.txn.participants[i]
		v := p.finalVerdict()
		for _, step := range p.steps {
			all[step].Known = v.known && (v.failed.err == nil || step <= v.failed.step)
		}
		if v.failed.err == nil {
			continue
		}
		e := asFailure(v.failed.err)
		all[v.failed.step].Err = e
		if isNotNow(e) && e.RetryAfter > longest.RetryAfter {
			longest, at = e, v.failed.step
		}
	}
	conditions := 0
	for c.steps[conditions].Reply == nil {
		conditions++
	}
	return blame(c.steps, int(at), verdicts.Attach(longest, all[conditions:]))
}

// refuseWithoutCommit ends a transaction whose error is stored under no idempotency key. It has changed nothing, so it
// joins no commits, and is answered like a read: once each of its shards has shown that the states which the steps have
// seen are durable and its own. A transient error is not even stored in a session.
func (tx *transactions) refuseWithoutCommit(own *grain, c *call, err error, transient bool) {
	t := c.txn
	t.abort()
	t.transientRefusal = transient
	if !t.borrows() {
		tx.answerRefusal(own, c, err, tx.stepFlags(c))
		return
	}
	var unproven []*participant
	for i := range t.participants {
		if p := &t.participants[i]; p.run.grain != nil && !p.shard.isProven(p.run.grain) {
			unproven = append(unproven, p)
		}
	}
	if len(unproven) == 0 || isNoAnswer(err) {
		tx.answerRefusal(own, c, err, 0)
		return
	}
	w := &proofWait{borrowWait: tx.beginBorrowWait(t), refusal: err}
	w.open.Store(int32(len(unproven)))
	for _, p := range unproven {
		o, g := p.shard, p.run.grain
		if g.is(dirty) {
			o.gate.requireAll()
		}
		read := o.newWork(p.kindIndex, p.id.Key, w, w)
		read.wrote = true // it fails after a rollback, instead of getting a turn
		o.gate.answer(nil, g.flags, read, nil)
	}
}

// isProven reports whether a reply about a grain may leave now, in the middle of a quantum.
func (s *shard) isProven(g *grain) bool {
	term := s.ownership.leaseTerm()
	return (!s.rt.durable || !g.is(dirty|committing)) && (term == nil || s.rt.leases.Valid(term))
}

// answerRefusal passes the error of refuseWithoutCommit to the home's gate, with the flags of the grains that are not proven yet.
func (tx *transactions) answerRefusal(own *grain, c *call, err error, flags grainFlags) {
	s := tx.shard
	if !c.txn.transientRefusal {
		_, err = s.keepResult(own, c, false, err)
	}
	c.wrote = c.numbered
	if c.numbered {
		flags |= c.client.flags
	}
	s.gate.answer(nil, flags, c, err)
}

// proofWait is the wait of a refused transaction at the gates of its shards. It is the work and the Completer of
// a call at each gate.
type proofWait struct {
	*borrowWait

	refusal error
	open    atomic.Int32
	failed  atomic.Bool
}

// Completed implements Completer. If a state has been rolled back, or a shard has been lost, the steps must run again.
func (w *proofWait) Completed(_ uint64, err error) {
	if err != nil {
		w.failed.Store(true)
	}
	if w.open.Add(-1) > 0 {
		return
	}
	t, home := w.txn, w.txn.homeShard
	home.box.post(func() {
		if t.attempt != w.attempt {
			return
		}
		t.abort()
		if w.failed.Load() {
			home.transactions.retryWithHolds(t.call)
			return
		}
		t.provenRefusal = w.refusal
		t.call.granted = true // no handler is left to run
		home.box.ready.push(t.call)
	})
}
