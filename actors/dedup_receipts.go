package actors

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/actors/internal/holdops"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/results"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The home of a transaction stores its result, which has the replies of grains in any shard. Each of those
// grains therefore keeps a receipt that names the result. A purge has the home erase the result before it
// erases the receipt. Like any call with an idempotency key, a transaction waits for a purge in progress, so
// every receipt that the purge finds is older than the purge.

// mayBePurging reports whether a call has to wait in g's list of load waiters for the end of a purge.
func (d *dedup) mayBePurging(g *grain) bool { return d.continuePurge(d.table(g)) }

// keepReceipt adds a receipt to the next commit. The receipt outlasts the record of the result, which the home
// stores later, and deletes only at its next scan after the expiry.
func (d *dedup) keepReceipt(g *grain, receipt *record.Receipt, keptFor string) {
	t := d.table(g)
	_ = d.makeRoom(t) // the limit of earlier releases has a margin, and the home enforces it for the result
	e := t.entries.Get(receipt.ID)
	if e == nil {
		e = t.newEntry(receipt.ID, true)
	}
	e.known = true
	at := d.shard.now() + transactionLimit.Milliseconds() + d.retention()/results.ScansPerRetention
	d.store(e, receipt.Encode(at, keptFor), at)
}

// eraseResults erases the results that the receipts name, at their homes.
func (r *Runtime) eraseResults(ctx context.Context, receipts []*record.Receipt) error {
	ops := make([]*handles.Operation, len(receipts))
	for i, receipt := range receipts {
		ops[i] = holdops.Erase(receipt)
	}
	r.sendHolds(ctx, ops)
	for _, o := range ops {
		if o.Err != nil {
			return fmt.Errorf("a purge cannot erase the result of a transaction at its home %q, whose node must be up and upgraded: %w", o.Key, o.Err)
		}
	}
	return nil
}

// eraseTurn erases the result that a receipt names. The reply waits until that is durable.
func (d *dedup) eraseTurn(c *call, of *quernv1.HoldReceipt) {
	s := d.shard
	g := s.residents.find(c.kindIndex, c.key)
	if d.needsLookup(g, c, of.GetIdempotencyKey()) || g.is(loading) {
		g.extras().loadWaiters.add(&s.waiting, c)
		return
	}
	e := g.dedup().entries.Get(of.GetIdempotencyKey())
	result, _ := record.DecodeResult(e.record)
	if e.record != nil && result.Hash.Released == of.GetRequestHash() { // otherwise the key has been used again
		if erased := record.EraseResult(e.record); erased != nil {
			d.store(e, erased, result.At)
			c.wrote = true
		}
	} else {
		s.transactions.noteLostReceipt()
	}
	s.gate.answer(g, 0, c, nil)
}
