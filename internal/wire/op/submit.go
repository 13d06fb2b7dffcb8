package op

import (
	"time"

	"github.com/quern-io/quern/handles"
)

// Completer receives the result of a submitted operation.
type Completer interface {
	// Completed is called once, on whichever goroutine completed the operation. That goroutine
	// also serves other operations, so Completed must neither block nor panic. The first argument
	// is the epoch under which the reply was produced, or 0 if the epoch is unknown. err is nil or
	// a *failure.Error.
	Completed(epoch uint64, err error)
}

// Submitter runs operations without starting a goroutine for each.
type Submitter interface {
	// Submit starts an operation and returns without waiting for the result. Submit arranges for
	// done.Completed to be called exactly once, possibly before Submit returns: either when the
	// reply is filled in and durable, or with an error. The call is made even if Submit panics or
	// a handler exits its goroutine.
	//
	// If deadline is not zero, an operation that has not had its turn by the deadline is not
	// applied. The operation o, the messages in o and the Completer belong to the engine until
	// done.Completed is called.
	Submit(o *handles.Operation, deadline time.Time, done Completer)
}
