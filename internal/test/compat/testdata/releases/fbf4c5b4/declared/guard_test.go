package declared

import (
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

func TestASecondLockDropsNoGuard(t *testing.T) {
	_, err := AccountAt(nil, "k").Guarded(handles.Guard{Lock: "a"}).Guarded(handles.Guard{Lock: "b"}).Deposit(t.Context(), 1)
	if !errors.Is(err, failure.InvalidField) {
		t.Errorf("got %v", err)
	}
}
