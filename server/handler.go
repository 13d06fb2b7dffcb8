package server

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/kind"
)

// Handlers creates the HTTP handlers of one node, which share a limit on their watches. Its methods may
// be called concurrently.
type Handlers struct{ watches *watchTable }

// NewHandlers returns a Handlers that serves up to the given number of followers and watchers.
func NewHandlers(limit int) *Handlers {
	watches := newWatchTable(limit, limit)
	watches.full = failure.New(failure.TooManyFollowers, "too many followers and watchers on this node: limit %d", limit).After(time.Second)
	return &Handlers{watches}
}

// NewHandler is like [Handlers.New] for a single handler, whose watches are limited by cfg.
func NewHandler(cfg Config) http.Handler {
	limits := cfg.withDefaults()
	h := Handlers{newWatchTable(limits.MaxWatches, limits.MaxWatchesPerConn)}
	return h.New(cfg)
}

// Stop ends all watches with STOPPING, and rejects new ones. It does not wait for their clients.
func (h *Handlers) Stop() { h.watches.close() }

// New returns an HTTP handler that a program mounts in its own server. The handler serves the
// calls, watches and feeds of the kinds in cfg.Kinds, as the HTTP listener does. It also serves the
// OpenAPI document of those kinds, and nothing else.
//
// The program authenticates the requests, so the handler takes the user from a request's context. It
// ignores the settings in cfg that concern listeners, TLS, origins, access control and the number of
// watches.
func (h *Handlers) New(cfg Config) http.Handler {
	cfg.Access, cfg.TLS = nil, nil
	cfg.APIs = slices.DeleteFunc(slices.Clone(cfg.APIs), func(api kind.API) bool { return !slices.Contains(cfg.Kinds, api.Name) })
	s := &Server{cfg: cfg.withDefaults()}
	s.core = newCore(s.cfg)
	s.core.watches = h.watches
	all := *s.core
	s.core.intercept = func(ctx context.Context, to Target, next func(context.Context) error) error {
		switch {
		case !slices.Contains(cfg.Kinds, to.Kind):
			return failure.New(failure.UnknownKind, "this handler does not serve the kind %.200q", to.Kind)
		case strings.HasPrefix(to.Method, "$"):
			return failure.New(failure.UnknownMethod, "this handler does not serve built-in methods such as %.200q", to.Method)
		default:
			return all.around(ctx, to, next)
		}
	}
	on, options := s.callers("http", connectTransport{}), s.connectOptions()
	mux := http.NewServeMux()
	for _, m := range liveMethods {
		mux.Handle(m.method.Procedure, typed(m.http(on, options...)))
	}
	mux.HandleFunc("GET "+openAPIPath, s.core.serveOpenAPI)
	routes := s.bounded(newOwnKinds(on).before(orNotFound(mux), on(eventsMethod), options...))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		own := callinfo.From(r.Context()).Copy()
		own.Kind, own.Key = "", callinfo.Anonymous.Key // a request never comes from a grain, and the mark does not affect a user
		routes.ServeHTTP(w, withClaims(r.WithContext(callinfo.With(r.Context(), &own))))
	})
}

// orNotFound answers the requests for which mux has no pattern with an error that explains the paths.
func orNotFound(mux *http.ServeMux) http.Handler {
	errorWriter := connect.NewErrorWriter()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, pattern := mux.Handler(r); pattern != "" {
			mux.ServeHTTP(w, r)
			return
		}
		_ = errorWriter.Write(withStatus{w, http.StatusNotFound}, r, connectFailure(failure.New(failure.UnknownMethod,
			"this handler serves only paths of the form /Kind/Method, but got %.200q; if the handler is mounted under a prefix, wrap it in http.StripPrefix", r.URL.Path)))
	})
}
