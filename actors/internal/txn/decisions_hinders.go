package txn

import (
	"errors"

	"github.com/quern-io/quern/failure"
)

// Hinders reports whether an error only says that a party could not be reached in time. Such an error is
// not the transaction's: the caller would look for another home, or take the outcome for unknown.
func Hinders(err error) bool {
	for _, reason := range []failure.Reason{failure.NotOwner, failure.Moving, failure.Stopping, failure.Unreachable} {
		if errors.Is(err, reason) {
			return true
		}
	}
	return failure.OutcomeOf(err) == failure.Unknown && !errors.Is(err, failure.Internal)
}
