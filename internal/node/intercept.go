package node

import (
	"context"
	"errors"
	"log/slog"
	"maps"
	"runtime/debug"
	"strings"
	"sync"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/server"
)

// interceptor combines a program's interceptors into one. It returns nil if there are none.
func (n *Node) interceptor(chain []grains.Interceptor) server.Interceptor {
	if len(chain) == 0 {
		return nil
	}
	return func(ctx context.Context, to server.Target, next func(context.Context) error) (err error) {
		i := &interception{chain: chain, calls: []grains.Call{n.describe(to)}, log: n.cfg.Logger, work: next}
		for _, call := range to.Calls {
			i.calls = append(i.calls, n.describe(call))
		}
		defer func() { err = i.verdict(err) }() // also if an interceptor ends its goroutine, so that next cannot run later
		return i.from(context.WithValue(ctx, interceptionKey{}, i), 0)
	}
}

// InvokeThrough is like Invoke, but passes the operation through the given interceptors, as if a
// client had sent it.
func (n *Node) InvokeThrough(ctx context.Context, op *handles.Operation, chain []grains.Interceptor) error {
	if len(chain) == 0 || callinfo.From(ctx).Err() != nil {
		return n.Invoke(ctx, op)
	}
	return n.interceptor(chain)(ctx, server.TargetOf(op), func(ctx context.Context) error { return n.Invoke(ctx, op) })
}

// describe returns a target as interceptors see it. All the ways in which a client can name a kind or
// a feed have the same description, so that an interceptor's rule cannot be bypassed.
func (n *Node) describe(to server.Target) grains.Call {
	to.Kind = n.currentName(to.Kind)
	call := grains.Call{
		Kind: grains.Name(to.Kind), Key: to.Key, Method: to.Method, Feed: to.Feed, Index: to.Index,
		ReadOnly: !to.Guarded && (to.ReadOnly || n.reads(to.Kind, to.Method)), Watch: to.Watch,
	}
	if to.Method == invoke.GrainFollow {
		call.Method, call.Watch = "", true
	}
	return call
}

// currentName returns the name that the program gives a kind, which may be stored under another name.
func (n *Node) currentName(name string) string {
	for i, k := range n.kinds {
		if k.Name() == name {
			return string(n.cfg.Kinds[i].Name())
		}
	}
	return name
}

// interception is one call on its way through a chain of interceptors. Whatever the interceptors do,
// it runs the call at most once, and never reports a write that may have been applied as refused.
type interception struct {
	chain []grains.Interceptor
	// calls has the call, followed by those of server.Target.Calls. Each passes through the whole
	// chain, inside the previous one. They lack the caller and the metadata, which each interceptor may change.
	calls []grains.Call
	log   *slog.Logger
	work  func(context.Context) error

	mu      sync.Mutex // guards the fields below, and is held while the work runs
	started bool
	ended   bool // the first interceptor has returned
	result  error
}

// interceptionKey marks the contexts that derive from an interception's context. Any other context
// lacks the caller, so the node would take its call for a call of the program itself.
type interceptionKey struct{}

var (
	errNotDerived = failure.New(failure.HandlerFailed, "an interceptor called next with a context that is not derived from its own; nothing was done")
	errNextAgain  = failure.New(failure.HandlerFailed, "an interceptor called next twice, or after it had returned")
	errNoNext     = failure.New(failure.HandlerFailed, "an interceptor returned no error, but did not call next; nothing was done")
	errUnfinished = failure.New(failure.Internal, "internal error; see the node's log for details")
)

// from runs one interceptor for one call. Its next function runs those with higher indexes.
func (i *interception) from(ctx context.Context, index int) (err error) {
	if index == len(i.calls)*len(i.chain) {
		return i.start(ctx)
	}
	call, info := i.calls[index/len(i.chain)], callinfo.From(ctx).Copy()
	defer func() {
		if reason := recover(); reason != nil {
			i.log.ErrorContext(ctx, "interceptor panicked", slog.String("kind", string(call.Kind)), slog.String("method", call.Method),
				slog.Any("panic", reason), slog.String("stack", string(debug.Stack())))
			err = failure.New(failure.HandlerFailed, "an interceptor panicked; the node's log has the stack")
		}
	}()
	call.Caller.Kind, call.Caller.Key = info.Grain()
	call.Caller.User = info.User
	if info.Meta != "" {
		call.Meta = maps.Collect(info.Meta.All())
	}
	err = i.chain[index%len(i.chain)](ctx, call, func(ctx context.Context) error {
		if ctx.Value(interceptionKey{}) != i {
			return errNotDerived
		}
		return i.from(ctx, index+1)
	})
	if e, ok := err.(*failure.Error); ok && e == nil { //nolint:errorlint // only a bare nil pointer is a mistake for nil
		return nil
	}
	return err
}

// start runs the work, unless it has already run or the interceptors have returned.
func (i *interception) start(ctx context.Context) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.started || i.ended {
		return errNextAgain
	}
	i.started, i.result = true, errUnfinished // stays if the work panics
	if invalid := callinfo.From(ctx).Err(); invalid != nil {
		i.result = invalid
	} else if err := ctx.Err(); err != nil {
		i.result = actors.RefusedEarly(err)
	} else {
		i.result = i.work(personal(ctx))
	}
	return i.result
}

// personal makes the result of a call belong to its user, on whom an interceptor may have relied.
func personal(ctx context.Context) context.Context {
	info := callinfo.From(ctx)
	if info.UserName() == "" || info.Personal {
		return ctx
	}
	marked := info.Copy()
	marked.Personal = true
	return callinfo.With(ctx, &marked)
}

// verdict returns the error for the client, given the error that the first interceptor has returned.
func (i *interception) verdict(returned error) error {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.ended = true
	switch {
	case !i.started && returned == nil:
		return errNoNext
	case !i.started:
		return refusal(returned)
	case returned == nil, errors.Is(returned, i.result):
		return i.result
	case i.calls[0].ReadOnly:
		return refusal(returned)
	case i.result == nil:
		return failure.New(failure.Internal, "the call was applied, but then an interceptor failed: %s", refusal(returned).Message)
	case failure.OutcomeOf(i.result) == failure.Unknown:
		return i.result
	default:
		return refusal(returned)
	}
}

// maxRefusalBytes limits the text of an interceptor's error, as the client gets it.
const maxRefusalBytes = 512

// refusal converts an interceptor's own error. The result never has a reason that a shard stores for
// retries, such as REFUSED. A client would take such a reason as proof that no earlier try of its
// call was applied.
func refusal(err error) *failure.Error {
	text := err.Error()
	e, typed := errors.AsType[*failure.Error](err)
	if typed {
		text = e.Message
	}
	text = strings.ToValidUTF8(text[:min(len(text), maxRefusalBytes)], "")
	switch {
	case typed && e.Retryable():
		return failure.New(failure.Overloaded, "%s", text).After(e.RetryAfter)
	case errors.Is(err, failure.Unauthenticated):
		return failure.New(failure.Unauthenticated, "%s", text)
	case errors.Is(err, failure.HandlerFailed):
		return failure.New(failure.HandlerFailed, "%s", text)
	case errors.Is(err, context.DeadlineExceeded):
		return failure.Wrap(err, failure.DeadlineExceeded, "deadline exceeded in an interceptor")
	case errors.Is(err, context.Canceled):
		return failure.Wrap(err, failure.Canceled, "canceled in an interceptor")
	default:
		return failure.New(failure.Denied, "%s", text)
	}
}
