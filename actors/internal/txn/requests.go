package txn

import (
	"errors"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// exchange is an operation with its messages, which take one allocation.
type exchange struct {
	op      handles.Operation
	request quernv1.HoldRequest
	reply   quernv1.HoldResponse
}

// NewRequest returns an operation for a grain, and its request, whose field Step the caller must set. The kind is
// empty if the key names a home.
func NewRequest(kind, key string) (*handles.Operation, *quernv1.HoldRequest) {
	x := new(exchange)
	x.request.Kind, x.request.Key = kind, key
	x.op.Method = op.Hold
	x.op.Key = key
	x.op.Request = &x.request
	x.op.Reply = &x.reply
	return &x.op, &x.request
}

// Reply returns the reply of an operation of this package, or nil if the operation has failed.
func Reply(o *handles.Operation) *quernv1.HoldResponse {
	if o.Err != nil {
		return nil
	}
	out, _ := o.Reply.(*quernv1.HoldResponse)
	return out
}

// EncodeSteps returns the encoded request that has only some steps of a transaction. The conditions are its first steps.
func EncodeSteps(whole *quernv1.TransactionServiceCommitRequest, steps []uint32) ([]byte, error) {
	part := &quernv1.TransactionServiceCommitRequest{Guard: whole.GetGuard(), Callers: whole.GetCallers()}
	for _, i := range steps {
		if n := len(whole.GetConditions()); int(i) < n {
			part.Conditions = append(part.Conditions, whole.GetConditions()[i])
		} else {
			part.Operations = append(part.Operations, whole.GetOperations()[int(i)-n])
		}
	}
	return part.MarshalVT()
}

// FinishRequests returns the operations that end some holds.
func FinishRequests(commit bool, holds ...*storev1.DecidedHold) []*handles.Operation {
	ops := make([]*handles.Operation, len(holds))
	for i, h := range holds {
		o, in := NewRequest(h.GetKind(), h.GetKey())
		in.Step = &quernv1.HoldRequest_Finish{Finish: &quernv1.HoldFinish{Number: h.GetNumber(), Commit: commit}}
		ops[i] = o
	}
	return ops
}

// GrantedHolds returns the holds that some operations have obtained.
func GrantedHolds(ops []*handles.Operation) (holds []*storev1.DecidedHold) {
	for _, o := range ops {
		if out := Reply(o); out.GetStatus() == quernv1.HoldStatus_HOLD_STATUS_HELD {
			in, _ := o.Request.(*quernv1.HoldRequest)
			holds = append(holds, &storev1.DecidedHold{Kind: in.GetKind(), Key: in.GetKey(), Number: out.GetNumber()})
		}
	}
	return holds
}

// OutcomeRequest returns the operation that asks the home of an attempt for the outcome of one hold.
func OutcomeRequest(attempt *storev1.Attempt, hold *storev1.DecidedHold) *handles.Operation {
	o, in := NewRequest("", attempt.GetHome())
	in.Step = &quernv1.HoldRequest_Outcome{Outcome: &storev1.Decision{Attempt: attempt.GetNumber(), Holds: []*storev1.DecidedHold{hold}}}
	return o
}

// AwaitPurgeRequest returns the operation that ends once a grain is not being purged.
func AwaitPurgeRequest(kind, key string) *handles.Operation {
	o, in := NewRequest(kind, key)
	in.Step = &quernv1.HoldRequest_AwaitPurge{AwaitPurge: true}
	return o
}

// FenceRequest returns the operation that makes a grain record a fencing token.
func FenceRequest(kind, key string, guard *handles.Guard) *handles.Operation {
	o, in := NewRequest(kind, key)
	in.Step = &quernv1.HoldRequest_Fence{Fence: &quernv1.Guard{Lock: guard.Lock, Token: guard.Token}}
	return o
}

// EraseRequest returns the operation that erases the result that a receipt names.
func EraseRequest(receipt *record.Receipt) *handles.Operation {
	o, in := NewRequest("", receipt.Home)
	in.Step = &quernv1.HoldRequest_Erase{Erase: &quernv1.HoldReceipt{IdempotencyKey: receipt.IdempotencyKey, RequestHash: receipt.Hash}}
	return o
}

// IsUnreachable reports whether an error only says that a participant could not be reached in time. The home must
// not return such an error, because its caller would conclude that the home has moved, or that the transaction's
// outcome is unknown.
func IsUnreachable(err error) bool {
	for _, reason := range []failure.Reason{failure.NotOwner, failure.Moving, failure.Stopping, failure.Unreachable} {
		if errors.Is(err, reason) {
			return true
		}
	}
	return failure.OutcomeOf(err) == failure.Unknown && !errors.Is(err, failure.Internal)
}
