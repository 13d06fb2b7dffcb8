package workers

import (
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/observe/tracing"
)

// Origin is the moment from which the runtime measures its deadlines.
var Origin = time.Now()

// Context is the context of a slow handler or of an attempt. The underlying context is only created when
// the program first uses it. The exported fields must be set before that.
type Context struct {
	Until time.Duration // the deadline, as the time since Origin
	Span  tracing.Span  // the span of the handler or the attempt, if it is traced
	// TellsCause makes the cause visible to context.Cause, which costs a second context.
	TellsCause bool

	mu     sync.Mutex
	made   context.Context
	cancel context.CancelCauseFunc // nil unless TellsCause is set
	stop   context.CancelFunc
	cause  error // nil until the context is canceled
}

// Deadline implements context.Context.
func (c *Context) Deadline() (time.Time, bool) { return c.whole().Deadline() }

// Done implements context.Context.
func (c *Context) Done() <-chan struct{} { return c.whole().Done() }

// Err implements context.Context.
func (c *Context) Err() error { return c.whole().Err() }

// Value implements context.Context.
func (c *Context) Value(key any) any { return c.whole().Value(key) }

func (c *Context) whole() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.made == nil {
		now := time.Now()
		c.made, c.stop = context.WithDeadline(c.Span.In(context.Background()), now.Add(c.Until-now.Sub(Origin)))
		if c.TellsCause {
			c.made, c.cancel = context.WithCancelCause(c.made)
		}
		c.cancelMade()
	}
	return c.made
}

// End cancels the context.
func (c *Context) End() { c.EndWith(context.Canceled) }

// EndWith cancels the context with the given cause, unless it is already canceled.
func (c *Context) EndWith(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cause == nil {
		c.cause = cause
		c.cancelMade()
	}
}

// cancelMade passes a cancellation on to the underlying context. The caller must hold c.mu.
func (c *Context) cancelMade() {
	if c.made == nil || c.cause == nil {
		return
	}
	if c.TellsCause {
		c.cancel(c.cause)
	}
	c.stop()
}
