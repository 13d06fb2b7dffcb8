package actors

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/txn"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The home stores a transaction's result for retries, and that result has data of the participants. Each of them
// keeps a receipt, which points to the result, so that a purge of the participant can erase it; see dedup_purge.go.

// receipt returns the name of the result that a transaction stores, or nil if it has no idempotency key.
func (c *call) receipt() *quernv1.HoldReceipt {
	if c.idempotencyKey == "" {
		return nil
	}
	return &quernv1.HoldReceipt{IdempotencyKey: c.idempotencyKey, RequestHash: c.hash.Stored().Released, KeptFor: c.keptFor}
}

// hasData reports whether a step that has run adds anything about its grain to the stored result, which has
// the reply and a hash of the request.
func hasData(st Step) bool {
	command, _ := st.Command.(*quernv1.GrainCommand)
	isData := func(s string) bool { return s != "" && s != "{}" && s != "null" }
	return isData(view(command.GetRequest())) || isData(view(st.Call.GetReply())) || isData(st.Call.GetJson())
}

// keepReceipts stores receipts at the participants that have no holds. It must run before their effects are
// applied, which may include a purge.
func (tx *transactions) keepReceipts(c *call, refused bool) {
	s := tx.shard
	receipt := storedReceipt{Receipt: record.NewReceipt(c.key, c.idempotencyKey, c.hash.Stored().Released), keptFor: c.keptFor}
	for at := range c.txn.participants {
		p := &c.txn.participants[at]
		if p.prepares || !s.rt.kinds[p.kindIndex].userCode {
			continue
		}
		if refused || slices.ContainsFunc(p.steps, func(i uint32) bool { return hasData(c.steps[i]) }) {
			p.shard.dedup.keepReceipt(p.grain(c), &receipt)
			s.gate.requireAll()
		}
	}
}

// noteUnmatchedReceipt records that a purge has asked for a result that this shard does not have, or not yet.
func (tx *transactions) noteUnmatchedReceipt() { tx.unmatchedReceipts++ }

// mayLackReceipt reports whether a purge may have used up a receipt of a refused transaction. Unlike a hold, a
// refusal does not keep its grain from being purged before the home has stored the result. No later purge would
// find that result, so the transaction must ask its grains again.
func (tx *transactions) mayLackReceipt(t *transaction) bool {
	return t.refusal.err != nil && (t.home != tx || t.unmatchedReceipts != tx.unmatchedReceipts)
}

// prepareReplay reports whether a repeat has to wait for its grains before it gets the stored result. They must record
// its later fencing tokens. Their purges must have reached the result, because a purge is acknowledged before that,
// and so is a transaction whose hold will purge.
func (tx *transactions) prepareReplay(own *grain, c *call) (waits bool) {
	s, t := tx.shard, c.txn
	r, found := s.dedup.resultFor(own, c)
	if !found {
		return false
	}
	if t.leavesBatch() {
		return true
	}
	ops := tx.fenceRequests(c, &r)
	for i := range t.participants {
		if p := &t.participants[i]; s.rt.kinds[p.kindIndex].userCode {
			ops = append(ops, txn.AwaitPurgeRequest(p.id.Kind, p.id.Key))
		}
	}
	if len(ops) == 0 {
		return false
	}
	t.abort()
	tx.beginAttempt(t)
	attempt := t.suspend()
	s.activation.inBackground(time.Duration(t.deadline)-time.Since(clockOrigin), func(ctx context.Context) func() {
		s.rt.sendHolds(ctx, ops)
		return func() {
			if t.attempt == attempt {
				tx.replayPrepared(c, ops)
			}
		}
	})
	return true
}

// replayPrepared continues a repeat with the replies of its grains.
func (tx *transactions) replayPrepared(c *call, ops []*handles.Operation) {
	c.txn.abort()
	for _, o := range ops {
		if o.Err != nil {
			c.complete(failure.New(failure.Overloaded, "the transaction has run before, but its result is withheld until %s has replied: %v", o.Key, o.Err).After(time.Second))
			return
		}
	}
	c.txn.mayReplay = true
	tx.shard.box.ready.push(c)
}
