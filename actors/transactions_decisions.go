package actors

import (
	"context"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/holdops"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Package internal/decisions keeps the outcomes of a shard's transactions. This file connects it to calls.

// decisionHost implements decisions.Shard.
type decisionHost struct{ shardHost }

func (h decisionHost) Loaded(err error) {
	if err != nil {
		h.transactions.loadWaiters.fail(host.Unreadable(err))
		return
	}
	h.transactions.loadWaiters.resume()
}

func (h decisionHost) Finish(holds []*storev1.DecidedHold, done func(results []error)) {
	ops := holdops.Finish(true, holds...)
	h.inBackground(readTimeout, func(ctx context.Context) func() {
		h.owner.rt.sendHolds(ctx, ops)
		results := make([]error, len(ops))
		for i, o := range ops {
			results[i] = o.Err
		}
		return func() { done(results) }
	})
}

// start reads the decisions that earlier activations have left. Their holds may have messages to send, so
// this does not wait for a call.
func (tx *transactions) start() {
	if s := tx.shard; s.rt.catalog.Index(handles.KindTransaction) >= 0 {
		s.decisions.Load()
	}
}

// awaitDecisions reports whether a call has to wait until the decisions have been read.
func (tx *transactions) awaitDecisions(c *call) bool {
	s := tx.shard
	if s.decisions.Loaded() {
		return false
	}
	tx.loadWaiters.add(&s.waiting, c)
	tx.start()
	return true
}

// decide ends a transaction's try with a decision, which joins the next commit.
func (tx *transactions) decide(t *transaction) {
	s := tx.shard
	d := &storev1.Decision{Attempt: t.try}
	d.Holds = t.endTry()
	s.gate.charge(s.decisions.Decide(d))
}

// outcomeTurn answers a question about a hold. While its try is running, there is no outcome yet.
func (tx *transactions) outcomeTurn(c *call, asked *storev1.Decision, out *quernv1.HoldResponse) {
	s := tx.shard
	if s.ownership.epoch() < asked.GetAttempt()>>epochs.Shift { // a former owner, which has not noticed that yet
		c.complete(errNotOwner)
		return
	}
	if tx.awaitDecisions(c) {
		return
	}
	if tx.tries[asked.GetAttempt()] == nil {
		out.Status = s.decisions.Outcome(asked)
	}
	s.ownership.reply(c, nil)
}

// busy reports whether a try is running.
func (tx *transactions) busy() bool { return len(tx.tries) > 0 }

// reset passes the calls to the next activation, in which they start new tries.
func (tx *transactions) reset() {
	o := &tx.shard.ownership
	tx.running = nil
	tx.endTries(o.deferCall)
	o.deferAll(&tx.loadWaiters)
}
