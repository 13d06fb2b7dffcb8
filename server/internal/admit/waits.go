package admit

import (
	"context"
	"errors"

	"github.com/quern-io/quern/failure"
)

// A call that waits for a change of its grain receives data that was written after its arrival, so it loses its
// rights as a watch does. Its response never expires, because a retry would lose its place and begin the wait again.

// ErrNotWithdrawn ends a waiting call that may have run before its grain's owner has heard of the end.
var ErrNotWithdrawn = failure.New(failure.OutcomeUnknown, "the call has ended so that its login can be checked again, but may have been applied")

// errStillWaiting is the result of an interception whose call goes on. Interceptors take it for a try that has failed.
var errStillWaiting = failure.New(failure.Stopping, "the call is still waiting, and will pass the interceptors again")

// MayWait reports whether this node knows that a method may wait for a change of its grain.
func (c *Control) MayWait(kind, method string) bool { return c.Waits != nil && c.Waits(kind, method) }

// aroundWait is like AroundWatch for a call that may wait. If the work's context ends with ErrLoginDue, the work
// must withdraw the call, and must return that error only if the call has not been applied.
func (c *Control) aroundWait(ctx context.Context, to Target, work WorkFunc) error {
	w := &renewedWatch{control: c, method: to.Method, work: work, isCall: true}
	if c.Logins != nil {
		var done func()
		ctx, done = c.Logins.BeginWait(ctx)
		defer done()
		w.login, _ = ctx.Value(loginKey{}).(*login)
	}
	defer w.stop()

	err := c.Around(ctx, to, w.next)
	to.Renewed = true
	for w.due {
		w.due = false
		err = c.Around(ctx, to, w.next)
	}
	if w.reported {
		return err
	}
	if w.ended != nil { // the call was admitted at first, but not again
		w.cancel(ErrLoginDue)
		<-w.ended
		if w.result == nil {
			return nil // it has been applied in time, and its reply must not be lost
		}
		if failure.OutcomeOf(w.result) == failure.Unknown {
			return ErrNotWithdrawn
		}
	}
	return WhyEnded(ctx, err)
}

// IsLoginDue reports whether ctx has ended so that its login can be checked again.
func IsLoginDue(ctx context.Context) bool { return errors.Is(context.Cause(ctx), ErrLoginDue) }
