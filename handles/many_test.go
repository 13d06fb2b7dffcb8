package handles_test

import (
	"errors"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

func TestManyErrorHasTheErrorOfEachKey(t *testing.T) {
	t.Parallel()
	first := failure.New(failure.Limit, "too much")
	second := failure.New(failure.InvalidKey, "too long")
	err := &handles.ManyError{Keys: 3, Failed: []handles.KeyFailure{{Index: 0, Err: first}, {Index: 2, Err: second}}}
	if want := "quern: 2 of 3 keys failed; first error: " + first.Error(); err.Error() != want {
		t.Errorf("got %q, want %q", err, want)
	}
	if !errors.Is(err, failure.Limit) || !errors.Is(err, failure.InvalidKey) {
		t.Error("errors.Is does not find both reasons")
	}
	// Neither failed addition was applied, but the third was. So the call must not be repeated.
	if got := failure.OutcomeOf(err); got != failure.Unknown {
		t.Errorf("the outcome is %v", got)
	}
}
