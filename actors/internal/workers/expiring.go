package workers

import (
	"context"
	"sync/atomic"
)

// ExpiringContext is the context of an attempt. Besides its deadline in real time, it ends when the
// shard's clock reaches the attempt's deadline, because a test may simulate that clock.
type ExpiringContext struct {
	Context

	expired atomic.Bool
}

// Err implements context.Context.
func (c *ExpiringContext) Err() error {
	err := c.Context.Err()
	if err != nil && c.expired.Load() {
		return context.DeadlineExceeded
	}
	return err
}

// Expire ends the context as if its deadline had passed.
func (c *ExpiringContext) Expire() {
	c.expired.Store(true)
	if c.Remaining() > 0 { // otherwise its own timer ends it, which gives derived contexts the right error too
		c.EndWith(context.DeadlineExceeded)
	}
}

// Expired reports whether Expire has been called.
func (c *ExpiringContext) Expired() bool { return c.expired.Load() }
