package workers

import (
	"context"
	"sync"
	"sync/atomic"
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
	// Idle, unless it is 0, is the time that Extend leaves. The context then reports no deadline, because other contexts
	// and other systems would keep it. Idle needs TellsCause.
	Idle time.Duration

	extended atomic.Int64 // replaces Until unless it is 0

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
		c.made, c.stop = c.withTimeout(c.Span.In(context.Background()))
		if c.TellsCause {
			c.made, c.cancel = context.WithCancelCause(c.made)
		}
		c.cancelMade()
	}
	return c.made
}

// withTimeout returns a context that ends when no time remains.
func (c *Context) withTimeout(parent context.Context) (context.Context, context.CancelFunc) {
	if c.Idle != 0 {
		return newIdleContext(parent, c)
	}
	now := time.Now()
	return context.WithDeadline(parent, now.Add(c.Until-now.Sub(Origin)))
}

// Remaining returns the time until the deadline. Any goroutine may call it.
func (c *Context) Remaining() time.Duration {
	now := time.Since(Origin)
	if extended := c.extended.Load(); extended != 0 {
		return time.Duration(extended) - now
	}
	return c.Until - now
}

// Extend moves the deadline to Idle from now, unless the context has ended or its deadline has passed. It reports
// whether it has. Any goroutine may call it.
func (c *Context) Extend() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cause != nil || c.Remaining() <= 0 {
		return false
	}
	c.extended.Store(int64(time.Since(Origin) + c.Idle))
	return true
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
