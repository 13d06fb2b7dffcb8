package node

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/security/permit"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/server"
)

// ruleCheck runs the rules of a request that ask grains. They read through the given invoker.
type ruleCheck func(context.Context, handles.Invoker) *failure.Error

// whilePermitted makes a call that may wait, and repeats it whenever its permit has lapsed; see package permit. The
// request has been admitted, so the first try happens in any case. The result is nil unless the rules refuse a later one.
func (w *web) whilePermitted(ctx context.Context, check ruleCheck, try func(*callinfo.Info) (lapsed bool)) *failure.Error {
	began := w.now()
	var waited time.Duration
	for first := true; ; first = false {
		draft := &permit.Draft{To: &w.asker}
		refused := check(ctx, draft)
		if refused != nil && !first {
			return refused
		}
		if !try(draft.Attach(callinfo.From(ctx), refused == nil, waited)) {
			return nil
		}
		waited = w.now().Sub(began)
	}
}

func (w *web) now() time.Time {
	if now := w.node.env.Now; now != nil {
		return now()
	}
	return time.Now()
}

// guardWait returns the context for the call of a method that may wait.
func (w *web) guardWait(ctx context.Context, check ruleCheck) context.Context {
	return server.RepeatingWaits(ctx, func(ctx context.Context, call func(context.Context) error) (err error) {
		refused := w.whilePermitted(ctx, check, func(info *callinfo.Info) bool {
			err = call(callinfo.With(ctx, info))
			return permit.IsLapsed(err)
		})
		if refused != nil {
			return cmp.Or[error](ctx.Err(), refused)
		}
		return err
	})
}

// routeWaitsKey is the context key for a *routeWaits.
type routeWaitsKey struct{}

// routeWaits guards the waiting calls that a program's own route makes with the context of its request.
type routeWaits struct {
	web    *web
	user   string // of the request; a call as another user is not guarded
	check  ruleCheck
	cancel context.CancelCauseFunc // of the request
}

// routeWaitsOf returns the guard of some operations, or nil if they need none.
func routeWaitsOf(ctx context.Context, ops ...*handles.Operation) *routeWaits {
	if callinfo.From(ctx) == nil || !slices.ContainsFunc(ops, isSlowWrite) {
		return nil
	}
	r, ok := ctx.Value(routeWaitsKey{}).(*routeWaits)
	if !ok || !slices.ContainsFunc(ops, r.mayWait) || callinfo.From(ctx).UserName() != r.user {
		return nil
	}
	return r
}

// isSlowWrite reports whether the program itself, and not a handler, makes a call that may be slow or wait.
func isSlowWrite(op *handles.Operation) bool {
	return op.Method == invoke.GrainWriteSlow && op.Info == nil
}

func (r *routeWaits) mayWait(op *handles.Operation) bool {
	q, ok := op.Request.(interface{ GetMethod() string })
	return ok && isSlowWrite(op) && r.web.waits(op.Kind(), q.GetMethod())
}

// invoke passes operations to a function that sets their field Err. If the rules refuse the user, it ends the request.
func (r *routeWaits) invoke(ctx context.Context, ops []*handles.Operation, run func([]*handles.Operation)) {
	ops = slices.Clone(ops)
	refused := r.web.whilePermitted(ctx, r.check, func(info *callinfo.Info) bool {
		for _, op := range ops {
			if r.mayWait(op) {
				op.Info = info
			}
		}
		run(ops)
		forgetInfo(ops, info)
		ops = slices.DeleteFunc(ops, func(op *handles.Operation) bool { return !permit.IsLapsed(op.Err) })
		return len(ops) > 0
	})
	if refused == nil {
		return
	}
	r.cancel(refused)
	if ctx.Err() == nil { // a context that outlasts its request is not affected
		run(ops)
		return
	}
	for _, op := range ops {
		op.Err = refused
	}
}
