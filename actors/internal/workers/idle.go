package workers

import (
	"context"
	"time"
)

// idleContext ends with context.DeadlineExceeded when a Context whose deadline can move has no time left. Its only child is
// the context that tells the cause. That child takes the other cancellations, and passes the error on to the program's contexts.
type idleContext struct {
	context.Context

	of   *Context
	done chan struct{}
	// of.mu guards these fields.
	timer       *time.Timer
	cancelChild func()
}

// newIdleContext returns the context, and a function that stops its timer. Both that function and this one require of.mu.
func newIdleContext(parent context.Context, of *Context) (context.Context, context.CancelFunc) {
	c := &idleContext{Context: parent, of: of, done: make(chan struct{})}
	remaining := of.Remaining()
	if remaining <= 0 {
		close(c.done)
		return c, func() {}
	}
	c.timer = time.AfterFunc(remaining, c.check)
	return c, func() { c.timer.Stop() }
}

// check ends the context, unless its deadline has moved.
func (c *idleContext) check() {
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	switch remaining := c.of.Remaining(); {
	case c.of.cause != nil:
	case remaining > 0:
		c.timer.Reset(remaining)
	default:
		close(c.done)
		c.cancelChild()
	}
}

// Done implements context.Context.
func (c *idleContext) Done() <-chan struct{} { return c.done }

// Err implements context.Context.
func (c *idleContext) Err() error {
	select {
	case <-c.done:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

// AfterFunc spares package context a goroutine that would wait for the end.
func (c *idleContext) AfterFunc(cancelChild func()) (stop func() bool) {
	c.cancelChild = cancelChild
	return func() bool { return true } // the child has ended, so a later call has no effect
}
