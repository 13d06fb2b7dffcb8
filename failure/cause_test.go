package failure_test

import (
	"testing"

	"github.com/quern-io/quern/failure"
)

func TestCauseHasItsTextAndReason(t *testing.T) {
	t.Parallel()
	err := failure.NewCause(failure.Limit, "full")
	reason := err.(interface{ Reason() failure.Reason }).Reason()
	if err.Error() != "full" || reason != failure.Limit {
		t.Errorf("got %q with the reason %v", err, reason)
	}
}
