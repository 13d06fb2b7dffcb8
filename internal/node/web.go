package node

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// Web implements quern.Node.Web.
func (n *Node) Web(routes []grains.Route) http.Handler {
	return n.WebThrough(routes, n.cfg.Interceptors)
}

// WebThrough is like Web, but uses the given interceptors instead of the node's own.
func (n *Node) WebThrough(routes []grains.Route, chain []grains.Interceptor) http.Handler {
	w := &web{node: n, chain: chain, routes: make(map[routeName]grains.Route)}
	cfg := n.handlerConfig()
	for _, r := range routes {
		if err := w.add(r, cfg.APIs); err != nil {
			panic(fmt.Sprintf("quern: the route at %s: %v", r.Site, err)) //nolint:forbidigo // a mistake in the program, as for http.ServeMux
		}
	}
	cfg.Closed = true
	cfg.Intercept = w.intercept
	cfg.APIs = w.exposed(cfg.APIs)
	for _, api := range cfg.APIs {
		cfg.Kinds = append(cfg.Kinds, api.Name)
	}
	return n.handlers.New(cfg)
}

// web admits the requests of a handler that is closed by default.
type web struct {
	node   *Node
	chain  []grains.Interceptor
	routes map[routeName]grains.Route
}

// routeName names a method or a feed, with the current name of its kind.
type routeName struct{ kind, method, feed string }

func (w *web) add(r grains.Route, apis []kind.API) error {
	if r.Bind == nil {
		return errors.New("its rule is nil, or its method or feed is uninitialized")
	}
	name := routeName{w.node.currentName(r.Kind), r.Method, r.Feed}
	at := slices.IndexFunc(apis, func(api kind.API) bool { return api.Name == name.kind })
	_, again := w.routes[name]
	switch {
	case at < 0:
		return fmt.Errorf("this node does not serve the kind %s", r.Kind)
	case again:
		return fmt.Errorf("%s/%s already has a route; combine the rules", r.Kind, r.Method+r.Feed)
	case r.Feed != "" && !slices.ContainsFunc(apis[at].Feeds, func(f kind.PublicFeed) bool { return f.Name == r.Feed }):
		return fmt.Errorf("%s has no public feed %s; declare the feed with Public, and pass it to Keeps", r.Kind, r.Feed)
	case r.Method != "" && !slices.ContainsFunc(apis[at].Methods, func(m kind.Signature) bool { return m.Name == r.Method && !m.Internal }):
		return fmt.Errorf("%s has no handler for %s, or the handler is internal", r.Kind, r.Method)
	}
	w.routes[name] = r
	return nil
}

// exposed returns the methods and feeds that have routes.
func (w *web) exposed(apis []kind.API) (exposed []kind.API) {
	for _, api := range apis {
		open := kind.API{Name: api.Name}
		for _, m := range api.Methods {
			if _, ok := w.routes[routeName{kind: api.Name, method: m.Name}]; ok {
				open.Methods = append(open.Methods, m)
			}
		}
		for _, f := range api.Feeds {
			if _, ok := w.routes[routeName{kind: api.Name, feed: f.Name}]; ok {
				open.Feeds = append(open.Feeds, f)
			}
		}
		if len(open.Methods)+len(open.Feeds) > 0 {
			exposed = append(exposed, open)
		}
	}
	return exposed
}

var (
	errNoRoute   = failure.New(failure.Denied, "this method or feed is not open to the web")
	errAnonymous = failure.New(failure.Unauthenticated, "log in first")
	errRule      = failure.New(failure.Denied, "you may not make this call")
)

// intercept implements server.Interceptor. The rule runs after the program's interceptors, because they may
// name the user.
func (w *web) intercept(ctx context.Context, to server.Target, next func(context.Context) error) error {
	r, ok := w.routes[routeName{w.node.currentName(to.Kind), to.Method, to.Feed}]
	if !ok {
		return errNoRoute
	}
	allows, err := r.Bind(&quernv1.GrainCommand{Request: to.Request, Encoding: to.Encoding, Strict: to.Strict})
	if err != nil {
		return err
	}
	rule := func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
		switch {
		case allows(call.Caller.User, call.Key):
			return next(ctx)
		case call.Caller.User == "":
			return errAnonymous
		default:
			return errRule
		}
	}
	return w.node.interceptor(append(slices.Clip(w.chain), rule))(ctx, to, next)
}
