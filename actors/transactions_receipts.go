package actors

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/holdops"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file keeps the stored result of a transaction within the reach of purges; see dedup_receipts.go.

// receipt returns the name of the result that a transaction stores, or nil if it has no idempotency key.
func (c *call) receipt() *quernv1.HoldReceipt {
	if c.idempotencyKey == "" {
		return nil
	}
	return &quernv1.HoldReceipt{IdempotencyKey: c.idempotencyKey, RequestHash: c.hash.Released, KeptFor: c.keptFor}
}

// hasData reports whether a step that has run adds anything about its grain to the stored result, which has
// the reply and a hash of the request.
func hasData(st Step) bool {
	command, _ := st.Command.(*quernv1.GrainCommand)
	isData := func(s string) bool { return s != "" && s != "{}" && s != "null" }
	return isData(view(command.GetRequest())) || isData(view(st.Call.GetReply())) || isData(st.Call.GetJson())
}

// keepReceipts gives receipts to the grains of the deciding turn. It must precede the adoption of a purge.
func (tx *transactions) keepReceipts(c *call, refused bool) {
	s := tx.shard
	receipt := record.NewReceipt(c.key, c.idempotencyKey, c.hash.Released)
	for _, p := range c.txn.parties {
		if p.prepares || !s.rt.kinds[p.kindIndex].userCode {
			continue
		}
		if refused || slices.ContainsFunc(p.steps, func(i uint32) bool { return hasData(c.steps[i]) }) {
			p.shard.dedup.keepReceipt(grainOf(&c.steps[p.steps[0]]), &receipt, c.keptFor)
			s.gate.requireAll()
		}
	}
}

// noteLostReceipt records that a purge has asked for a result that this shard does not have, or not yet.
func (tx *transactions) noteLostReceipt() { tx.lostReceipts++ }

// mayLackReceipt reports whether a purge may have used up a receipt of a refused transaction. Unlike a hold, a
// refusal does not keep its grain from being purged before the home has stored the result. No later purge would
// find that result, so the transaction must ask its grains again.
func (tx *transactions) mayLackReceipt(t *transaction) bool {
	return t.refusal != nil && (t.home != tx || t.lostReceipts != tx.lostReceipts)
}

// awaitPurges delays a retry until the purges of its grains have reached the stored result. A purge is
// acknowledged before that, and so is a transaction whose hold will purge.
func (tx *transactions) awaitPurges(c *call) {
	s, t := tx.shard, c.txn
	var ops []*handles.Operation
	for _, p := range t.parties {
		if s.rt.kinds[p.kindIndex].userCode {
			ops = append(ops, holdops.AwaitPurge(p.id.Kind, p.id.Key))
		}
	}
	t.abort()
	tx.beginTry(t)
	try := t.leave()
	s.activation.inBackground(time.Duration(t.deadline)-time.Since(clockOrigin), func(ctx context.Context) func() {
		s.rt.sendHolds(ctx, ops)
		return func() {
			if t.try == try {
				tx.purgesEnded(c, ops)
			}
		}
	})
}

// purgesEnded continues a retry with the replies of its grains.
func (tx *transactions) purgesEnded(c *call, ops []*handles.Operation) {
	c.txn.abort()
	for _, o := range ops {
		// A release that does not know the request does not follow receipts either.
		if o.Err != nil && !errors.Is(o.Err, failure.InvalidField) {
			c.complete(failure.New(failure.Overloaded, "the transaction has run before, but its result is withheld while %s may be being purged: %v", o.Key, o.Err).After(time.Second))
			return
		}
	}
	c.txn.purgesAwaited = true
	tx.shard.box.ready.push(c)
}
