package grains

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/internal/kind/locals"
)

const defaultIdleFor = 2 * time.Minute

// Local declares a local value: a resource, such as a connection, that a grain keeps in memory for
// its slow handlers and tasks. Each grain has its own value on the node that serves the grain. The
// value is never stored. If a handler fails, its changes to the value are not undone.
//
// A value is opened by the first call of [Local.Of]. It is closed exactly once. That happens when
// the grain has been idle (see [Local.IdleFor]), is evicted from memory, is deleted or moves to
// another node. It also happens when the node stops, and after [Local.Discard]. In each case the
// node first waits until all handlers and tasks that got the value have returned.
//
// A grain's tasks and its slow handler can run at the same time, so a value that they share must be
// safe for concurrent use.
type Local[T any] struct {
	definition *locals.Definition
	idleFor    time.Duration
}

// IOTurn is a [*SlowTurn] or a [*TaskTurn].
type IOTurn interface {
	context.Context
	Key() string
	locals() *locals.Use
}

func (t *innerCalls) locals() *locals.Use { return &t.run.Locals }

// NewLocal declares a local value. Every call declares a different value, so call NewLocal once and
// keep the result in a variable.
//
// The function open receives the grain's key, and may block. Its context belongs to the value, not
// to the call that first needs the value. The context ends just before the value is closed, or as
// soon as all handlers and tasks have given up waiting for open. The context has no deadline, so
// open should set its own timeouts.
//
// The function close may be nil. It runs on its own goroutine and may block. Before stopping, or
// before opening the grain's next value, the node waits at most 5 s for close to return. A panic in
// either function is logged, and does not end the process.
func NewLocal[T any](open func(ctx context.Context, key string) (T, error), close func(T)) Local[T] { //nolint:revive // close is the natural name
	if open == nil {
		return Local[T]{}
	}
	return Local[T]{definition: &locals.Definition{
		Open: func(ctx context.Context, key string) (any, error) { return open(ctx, key) },
		Close: func(content any) {
			if value, _ := content.(T); close != nil {
				close(value)
			}
		},
	}}
}

// IdleFor returns a copy of l that refers to the same value, but closes it once the grain has been idle for d. A
// grain is idle while it is not handling a call or message and none of its handlers or tasks is using the value.
// Zero means the default of 2 minutes. If d is negative, the value stays open in an idle grain.
func (l Local[T]) IdleFor(d time.Duration) Local[T] {
	l.idleFor = d
	return l
}

var errNoOpen = errors.New("the local value has no open function; declare it with grains.NewLocal")

// Of returns the local value of t's grain, opening it if necessary. The caller may use the value
// until its handler or task returns.
//
// Concurrent callers share one call of the open function. If that call fails or panics, they all
// get an error, and the next call of Of tries again. An error from the open function is returned
// unchanged. If t is done, Of returns t.Err(). Of also fails in a task that has been canceled.
func (l Local[T]) Of(t IOTurn) (value T, err error) {
	if l.definition == nil {
		return value, errNoOpen
	}
	content, err := t.locals().Get(t, l.definition, cmp.Or(l.idleFor, defaultIdleFor))
	value, _ = content.(T)
	return value, err
}

// Discard gives up the value that [Local.Of] has returned for t, for example because a connection is
// broken. The caller must not use that value afterwards. The value is closed once the other handlers
// and tasks that got it have either finished or discarded it too. The next call of Of opens a new
// value.
//
// Discard never affects a value that t did not get. So if several tasks discard the same broken
// connection, the connection is replaced only once.
func (l Local[T]) Discard(t IOTurn) { t.locals().Discard(l.definition) }
