package handles_test

import (
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

func TestASecondLockDropsNoGuard(t *testing.T) {
	ctx := t.Context()
	a, b := handles.Guard{Lock: "a", Token: 1}, handles.Guard{Lock: "b", Token: 1}
	_, counter := handles.NewCounter(nil, "k").Guarded(a).Guarded(b).Guarded(b).Add(ctx, 1)
	_, entry := handles.NewMapEntry(nil, "k").Guarded(a).Guarded(b).Put(ctx, nil, handles.PutOptions{})
	lock := handles.NewLock(nil, "k").Guarded(a).Guarded(b).Release(ctx, 1)
	txn := handles.NewTxn(nil, "k").Guarded(a).Guarded(b).Commit(ctx)
	for i, err := range []error{counter, entry, lock, txn} {
		if !errors.Is(err, failure.InvalidField) {
			t.Errorf("handle %d: got %v", i, err)
		}
	}
}
