package admit

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/internal/wire/callinfo"
)

// renewalTimeout is how long a watch goes on while its interceptors have not admitted it again.
const renewalTimeout = 5 * time.Second

// AroundWatch is like Around for a watch. No decision of the interceptor lasts longer than a minute: either
// the response expires, or the interceptor's next returns nil and the interceptor runs again, which the
// client does not notice. The holder of a lock is exempt, because it receives no data.
func (c *Control) AroundWatch(ctx context.Context, to Target, work WorkFunc) error {
	l, _ := ctx.Value(loginKey{}).(*login)
	if c.Intercept == nil || !to.ReadOnly || (l != nil && l.expires) {
		return c.Around(ctx, to, func(ctx context.Context) error {
			l.name(callinfo.From(ctx).UserName())
			return work(ctx)
		})
	}
	w := &renewedWatch{control: c, method: to.Method, login: l, work: work}
	defer w.stop()
	for {
		w.due = false
		err := c.Around(ctx, to, w.next)
		if err != nil || !w.due {
			return err
		}
		to.Renewed = true
	}
}

// renewedWatch is a watch or a waiting call that outlasts its interceptions, which follow one another. Its work has a
// goroutine of its own, and the values of the first interception's context.
type renewedWatch struct {
	control *Control
	method  string
	login   *login // may be nil
	work    WorkFunc
	isCall  bool

	// These fields are set by the first interception.
	user    string
	cancel  context.CancelCauseFunc
	overdue *time.Timer   // ends the work if no interception admits it in time
	ended   chan struct{} // closed once result is set
	result  error

	due      bool // the last interception has ended only because its time was up
	reported bool // an interception has seen the work end
}

// next lets the work run for one period of trust.
func (w *renewedWatch) next(ctx context.Context) error {
	user := callinfo.From(ctx).UserName()
	period := trustPeriod()
	switch {
	case w.ended == nil:
		w.user = user
		w.login.name(user)
		if err := ctx.Err(); err != nil {
			return err
		}
		w.start(ctx, period)
	case user != w.user:
		return ErrLoginDue
	default:
		w.overdue.Reset(period + renewalTimeout)
	}

	timer := time.NewTimer(period)
	defer timer.Stop()
	select {
	case <-timer.C:
		w.due = true
		if w.isCall {
			return errStillWaiting
		}
		return nil
	case <-w.ended:
		w.reported = true
		return w.result
	case <-ctx.Done():
		w.cancel(context.Cause(ctx))
		<-w.ended
		w.reported = true
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return ctx.Err()
		}
		return w.result
	}
}

func (w *renewedWatch) start(ctx context.Context, period time.Duration) {
	deadline, hasDeadline := ctx.Deadline()
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	w.cancel = cancel
	w.overdue = time.AfterFunc(period+renewalTimeout, func() { cancel(ErrLoginDue) })
	w.ended = make(chan struct{})
	go func() {
		defer close(w.ended)
		defer func() {
			if p := recover(); p != nil {
				w.result = w.control.Panicked(ctx, w.method, p)
			}
		}()
		limited := ctx
		if w.isCall && hasDeadline { // an interceptor's timeout must not begin again with each interception
			var stop context.CancelFunc
			limited, stop = context.WithDeadline(ctx, deadline)
			defer stop()
		}
		w.result = WhyEnded(limited, w.work(limited))
	}()
}

// stop ends the work, and waits for it.
func (w *renewedWatch) stop() {
	if w.ended != nil {
		w.overdue.Stop()
		w.cancel(nil)
		<-w.ended
	}
}
