package command

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"slices"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Nodes look for a transaction's idempotency key only at its home, which "quern txn" takes from the first
// command. A file whose lines have been reordered, added or removed would thus be applied again. Before the
// commit, the command therefore stores a claim at each key of the transaction: a transaction that changes
// nothing, whose idempotency key is derived from the ID, and whose request names the home. A claim for
// another home fails with ID_REUSED.

// claimID makes sure that no key of a transaction's operations has seen its ID with another home.
func claimID(ctx context.Context, to handles.Invoker, q *quernv1.TransactionServiceCommitRequest) error {
	if q.GetIdempotencyKey() == "" {
		return nil
	}
	var keys []string
	for _, o := range q.GetOperations() {
		keys = append(keys, stepKey(o))
	}
	slices.Sort(keys) // so that one of two concurrent commands gets all claims
	sum := sha256.Sum256([]byte(q.GetIdempotencyKey()))
	for _, key := range slices.Compact(keys) {
		claim := claimFor(q.GetOperations()[0])
		claim.Key = key
		claim.IdempotencyKey = "quern txn " + hex.EncodeToString(sum[:16])
		err := to.Invoke(ctx, operation(handles.TransactionCommit, claim, new(quernv1.TransactionServiceCommitResponse)))
		switch {
		case errors.Is(err, failure.IDReused):
			return failure.New(failure.IDReused, "the ID %q was already used for a transaction on %s that began with another command; "+
				"to retry that transaction, keep its lines in their order, and otherwise use a new ID", q.GetIdempotencyKey(), key)
		case errors.Is(err, failure.ConditionFailed), errors.Is(err, failure.InvalidField), errors.Is(err, failure.Refused):
			// A refusal is stored, and so is as good as a reply.
		case err != nil:
			return err
		}
	}
	return nil
}

// claimFor returns a transaction that only reads the grain of an operation, and so needs no further right.
func claimFor(first *quernv1.TransactionOperation) *quernv1.TransactionServiceCommitRequest {
	var is quernv1.TransactionCondition
	switch call := first.GetCall(); {
	case call != nil: // the node refuses a write method that is called as a read
		read := &quernv1.TransactionCall{Kind: call.GetKind(), Key: call.GetKey(), Method: call.GetMethod(), Json: call.GetJson(), ReadOnly: true}
		return &quernv1.TransactionServiceCommitRequest{
			Operations: []*quernv1.TransactionOperation{{Operation: &quernv1.TransactionOperation_Call{Call: read}}},
		}
	case first.GetMapPut() != nil, first.GetMapGet() != nil, first.GetMapDelete() != nil, first.GetMapCompareAndSwap() != nil:
		is.Condition = &quernv1.TransactionCondition_Map{Map: &quernv1.MapCondition{Key: stepKey(first), Expected: new(quernv1.MapCondition_Present)}}
	default:
		is.Condition = &quernv1.TransactionCondition_Counter{Counter: &quernv1.CounterCondition{Key: stepKey(first), Comparison: quernv1.Comparison_COMPARISON_EQUAL}}
	}
	return &quernv1.TransactionServiceCommitRequest{Conditions: []*quernv1.TransactionCondition{&is}}
}
