package host

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/observe/problem"
)

// ErrStopping is the error of work that the node refuses or abandons because it is stopping.
var ErrStopping = failure.New(failure.Stopping, "the node is stopping; use another node or try again later").After(time.Second)

// Unreadable returns the retryable error that reports a failed read of the store to a caller.
func Unreadable(err error) error {
	return failure.Wrap(err, failure.StoreUnavailable, "the store could not be read: %v", err).After(time.Second)
}

// Damaged marks the log of a record that the runtime goes on without. No caller gets an error for the
// message, task or timer that is lost with the record.
var Damaged = problem.RecordDamaged.Until("damaged record")
