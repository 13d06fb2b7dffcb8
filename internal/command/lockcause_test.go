package command

import (
	"fmt"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
)

// causeOf may return notInTime only if another owner holds the lock, because a script that sees
// this exit code assumes that the other owner is doing the work.
func TestCauseOf(t *testing.T) {
	for err, want := range map[error]cause{
		failure.New(failure.ConditionFailed, "held"):         notInTime,
		failure.New(failure.StoreUnavailable, "away"):        notServed,
		failure.New(failure.Overloaded, "full"):              notServed,
		failure.New(failure.DeadlineExceeded, "late"):        notServed,
		fmt.Errorf("%w: a:1", client.ErrUnreachable):         notServed,
		failure.New(failure.InvalidField, "permits"):         refused,
		failure.New(failure.FencedToken, "the guard is old"): refused,
	} {
		if got := causeOf(err); got != want {
			t.Errorf("%v: %+v, want %+v", err, got, want)
		}
	}
}
