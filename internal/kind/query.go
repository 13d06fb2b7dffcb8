package kind

import (
	"context"
	"time"

	"github.com/quern-io/quern/handles"
)

// QueryLimit is the time within which a [Query] must finish.
const QueryLimit = 10 * time.Second

// Query is a [Rerun] that runs the handler of a query method. Apply always returns one for such a method.
type Query interface {
	Rerun
	// Attach is called once, before Run.
	Attach(QueryHost)
}

// QueryHandler calls the handler of a query method, and returns its encoded reply. The arguments are valid until it returns.
type QueryHandler func(ctx context.Context, reads handles.Invoker) ([]byte, error)

// QueryHost is the runtime's side of one [Query].
type QueryHost interface {
	// Evaluate returns the encoded reply of handle. It may instead return an earlier reply, if neither the encoded
	// state nor anything that handle has read has changed since. It may also call handle more than once.
	Evaluate(ctx context.Context, state func([]byte) ([]byte, error), handle QueryHandler) ([]byte, error)

	// The other methods are for handle, and may be called concurrently.
	// Watchers returns the users who watch the method at this grain, in order.
	Watchers() []string
	// ReadsClock notes that the reply may depend on the time.
	ReadsClock()
}

// QueryMethodKey is the context key under which the context of a query method has that method's name.
type QueryMethodKey struct{}

// These operators of an IndexCondition are not comparisons.
const (
	OperatorIn   = "in"
	OperatorSkip = "skip"
)

// MaxSetValues limits the constants of a condition with [OperatorIn].
const MaxSetValues = 10_000
