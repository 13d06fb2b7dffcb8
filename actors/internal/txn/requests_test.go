package txn

import (
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

func TestOnlyGrantedHoldsAreFinished(t *testing.T) {
	t.Parallel()
	answered := func(key string, status quernv1.HoldStatus, err error) *handles.Operation {
		o, _ := NewRequest("Account", key)
		Reply(o).Status = status
		Reply(o).Number = 7
		o.Err = err
		return o
	}
	ops := FinishRequests(false, GrantedHolds([]*handles.Operation{
		answered("ann", quernv1.HoldStatus_HOLD_STATUS_CONFLICT, nil),
		answered("bob", quernv1.HoldStatus_HOLD_STATUS_HELD, nil),
		answered("cat", quernv1.HoldStatus_HOLD_STATUS_HELD, failure.New(failure.OutcomeUnknown, "no reply")),
	})...)
	if len(ops) != 1 {
		t.Fatalf("%d holds are finished", len(ops))
	}
	in := ops[0].Request.(*quernv1.HoldRequest)
	if ops[0].Key != "bob" || in.GetKind() != "Account" || in.GetFinish().GetNumber() != 7 || in.GetFinish().GetCommit() {
		t.Errorf("the request is %v", in)
	}
}
