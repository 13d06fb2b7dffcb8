package grainstest

import (
	"context"
	"net/http"
	"slices"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// As returns a view of w whose calls have the given caller. Use it to call a method on behalf of a
// user, or to call an internal method as if a grain did. If the caller has no user, each call keeps
// the user of its context; see [grains.WithUser].
func (w *World) As(caller grains.Caller) *World {
	view := *w
	view.caller = caller
	return &view
}

// Intercepted returns a view of w whose calls, watches and follows pass through the given
// interceptors, as those of a client do on a node with quern.Config.Interceptors. The calls and
// messages of grains are not intercepted.
func (w *World) Intercepted(interceptors ...grains.Interceptor) *World {
	view := *w
	view.interceptors = new(slices.Concat(w.chain(), interceptors))
	return &view
}

// chain returns the interceptors of the view.
func (w *World) chain() []grains.Interceptor {
	if w.interceptors == nil {
		return nil
	}
	return *w.interceptors
}

// Handler is like quern.Node.Handler. Its requests pass through the interceptors of
// [World.Intercepted], but [World.As] does not affect them.
func (w *World) Handler(kinds ...*grains.Kind) http.Handler {
	return w.node.Load().HandlerThrough(kinds, w.chain())
}

// Web is like quern.Node.Web, in the same way as [World.Handler].
func (w *World) Web(routes ...grains.Route) http.Handler {
	return w.node.Load().WebThrough(routes, w.chain())
}

// EndStreams is like quern.Node.EndStreams.
func (w *World) EndStreams(ctx context.Context, user string) error {
	return w.node.Load().EndStreams(ctx, user)
}

// withCaller returns a context that holds the caller of the view.
func (w *World) withCaller(ctx context.Context) context.Context {
	if w.caller == (grains.Caller{}) {
		return ctx
	}
	info := callinfo.From(ctx).Copy()
	info.Kind, info.Key = w.caller.Kind, w.caller.Key
	if w.caller.User != "" {
		info.SetUser(w.caller.User)
		info.Personal = true // as with grains.WithUser
	}
	return callinfo.With(ctx, &info)
}
