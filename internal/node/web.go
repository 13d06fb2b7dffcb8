package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/security/conceal"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// Web implements quern.Node.Web.
func (n *Node) Web(routes []grains.Route) http.Handler {
	return n.WebThrough(routes, n.cfg.Interceptors)
}

// WebThrough is like Web, but uses the given interceptors instead of the node's own.
func (n *Node) WebThrough(routes []grains.Route, chain []grains.Interceptor) http.Handler {
	cfg := n.handlerConfig()
	w := &web{
		node: n, chain: chain, apis: cfg.APIs, routes: make(map[routeName]route), missed: make(map[routeName]bool),
		asker: asker{backend: cfg.Backend, log: n.cfg.Logger}, waits: cfg.Waits,
	}
	for _, r := range routes {
		if err := w.add(kind.SealedRoute(r).Unseal(), guards{}); err != nil {
			panic(fmt.Sprintf("quern: %v", err)) //nolint:forbidigo // a mistake in the program, as for http.ServeMux
		}
	}
	cfg.Closed = true
	cfg.Intercept = w.intercept
	cfg.OwnRoutes = w.own
	cfg.APIs = w.exposed()
	for _, api := range cfg.APIs {
		cfg.Kinds = append(cfg.Kinds, api.Name)
	}
	if w.limiter != nil {
		return withRemote(n.handlers.New(cfg))
	}
	return n.handlers.New(cfg)
}

// web admits the requests of a handler that is closed by default. Its routes do not change once it serves.
type web struct {
	node    *Node
	chain   []grains.Interceptor
	apis    []kind.API // of all kinds of the node
	routes  map[routeName]route
	own     []server.OwnRoute
	asker   asker
	waits   func(kind, method string) bool // nil if no method may wait
	limiter *rateLimiter                   // nil if no route has a limit

	mu     sync.Mutex
	missed map[routeName]bool // the names without a route that have been logged; guarded by mu
}

// routeName names a method or a feed, with the current name of its kind.
type routeName struct{ kind, method, feed string }

// guards holds the rules that ask grains, and the limits, of a route and of the routes of which it is a member.
type guards struct {
	tenantAsks, calledAsks []*kind.Ask
	limits                 []*rateLimit
}

// route holds the rules of a method or a feed, all of which must admit a call. It has at least one.
type route struct {
	guards

	bind func(*quernv1.GrainCommand) (kind.Rule, error) // may be nil
	// shown is the type of the method's replies, or of the feed's values.
	shown reflect.Type
	// ofTenant is set if a rule takes the route's own kind for that of tenants, whose only keys are then the names of tenants.
	ofTenant bool
	// streamAsks are the rules that ask the called grain itself. They must hold for each update of a stream.
	streamAsks []*kind.Ask
	// writes and reaches describe the method. They are zero unless the route has tenantAsks.
	writes  bool
	reaches []kind.Reaches
}

// add opens a route. The argument g comes from the routes of which it is a member.
func (w *web) add(r kind.Route, g guards) (err error) {
	for _, rate := range r.Rates {
		if err := checkRate(rate); err != nil {
			return err
		}
		g.limits = append(slices.Clip(g.limits), newRateLimit(rate))
		if w.limiter == nil {
			w.limiter = newRateLimiter(w.node.env.Now, w.node.cfg.Logger)
		}
	}
	switch {
	case r.Ask != nil:
		return w.addMembers(r, g)
	case r.Kind == "" && r.Handler == nil:
		err = errors.New("its rule is nil, or its method, feed or handler is uninitialized")
	case r.Bind == nil && len(g.tenantAsks)+len(g.calledAsks) == 0:
		err = errors.New("it has no rule; pass it to the method Allow of a grains.Rule")
	case r.Handler != nil:
		err = w.addOwn(r, g)
	default:
		err = w.addMethod(r, g)
	}
	if err != nil {
		return fmt.Errorf("the route at %s: %w", r.Site, err)
	}
	return nil
}

func (w *web) addMembers(r kind.Route, g guards) error {
	if err := w.checkServed(r.Ask.Kind, r.Ask.Method, ""); err != nil {
		return fmt.Errorf("the rule at %s: %w", r.Ask.Site, err)
	}
	for _, api := range w.apis {
		isQuery := func(m kind.Signature) bool { return m.Query && m.Name == r.Ask.Method }
		if api.Name == w.node.currentName(r.Ask.Kind) && slices.ContainsFunc(api.Methods, isQuery) {
			return fmt.Errorf("the rule at %s asks the query method %s/%s; a rule needs a method that takes a *grains.View", r.Ask.Site, r.Ask.Kind, r.Ask.Method)
		}
	}
	if r.Ask.AdmitsZero() {
		return fmt.Errorf("the rule at %s admits the zero reply of %s/%s, which a stranger may get; "+
			"make the zero value mean no access", r.Ask.Site, r.Ask.Kind, r.Ask.Method)
	}
	if r.Ask.Called {
		g.calledAsks = append(slices.Clip(g.calledAsks), r.Ask)
	} else {
		g.tenantAsks = append(slices.Clip(g.tenantAsks), r.Ask)
	}
	for _, member := range r.Members {
		if err := w.add(member, g); err != nil {
			return err
		}
	}
	return nil
}

func (w *web) addOwn(r kind.Route, g guards) error {
	const lacks = "the pattern %q lacks the wildcard {%s}, whose grain the rule asks"
	hasKey := strings.Contains(r.Pattern, "/{"+keyWildcard+"}") || strings.Contains(r.Pattern, "/{"+keyWildcard+"...}")
	switch {
	case len(g.tenantAsks) > 0 && !strings.Contains(r.Pattern, "/{"+tenantWildcard+"}"):
		return fmt.Errorf(lacks, r.Pattern, tenantWildcard)
	case len(g.calledAsks) > 0 && !hasKey:
		return fmt.Errorf(lacks, r.Pattern, keyWildcard)
	}
	w.own = append(w.own, server.OwnRoute{Pattern: r.Pattern, Serve: w.guard(g, r.Handler)})
	return nil
}

// addMethod opens a method or a feed.
func (w *web) addMethod(r kind.Route, g guards) error {
	if err := w.checkServed(r.Kind, r.Method, r.Feed); err != nil {
		return err
	}
	name := routeName{w.node.currentName(r.Kind), r.Method, r.Feed}
	if _, again := w.routes[name]; again {
		return fmt.Errorf("%s/%s already has a route; combine the rules", r.Kind, r.Method+r.Feed)
	}
	bound := w.signature(name)
	for _, ask := range g.calledAsks {
		if w.node.currentName(ask.Kind) != name.kind {
			return fmt.Errorf("the rule at %s asks the %s that is called, so it cannot open %s/%s", ask.Site, ask.Kind, r.Kind, r.Method+r.Feed)
		}
	}
	if len(g.tenantAsks) == 0 && r.Bind == nil && takeReaches(bound.Reacher, r.Reacher) != nil {
		return fmt.Errorf("a request of %s/%s names other grains, which AskCalled does not check; "+
			"add a rule from Ask, or one that sees the request", r.Kind, r.Method)
	}
	added := route{guards: g, bind: r.Bind, shown: bound.Reply, streamAsks: slices.Clip(g.calledAsks)}
	for _, ask := range g.tenantAsks {
		if w.node.currentName(ask.Kind) == name.kind {
			added.ofTenant = true
			added.streamAsks = append(added.streamAsks, ask)
		}
	}
	if len(g.tenantAsks) > 0 {
		added.writes = bound.Write
		added.reaches = takeReaches(bound.Reacher, r.Reacher)
	}
	w.routes[name] = added
	return nil
}

// takeReaches collects the functions of a method's declarations, which may be nil or equal.
func takeReaches(declarations ...kind.Reacher) (all []kind.Reaches) {
	for _, d := range slices.Compact(declarations) {
		if d == nil {
			continue
		}
		if reaches := d.TakeReaches(); reaches != nil {
			all = append(all, reaches)
		}
	}
	return all
}

// signature returns the signature of a method, or one that has only the type of a feed's values as its Reply.
func (w *web) signature(name routeName) kind.Signature {
	for _, api := range w.apis {
		for _, m := range api.Methods {
			if api.Name == name.kind && m.Name == name.method {
				return m
			}
		}
		for _, f := range api.Feeds {
			if api.Name == name.kind && f.Name == name.feed {
				return kind.Signature{Reply: f.Value}
			}
		}
	}
	return kind.Signature{}
}

// checkServed returns an error unless the node offers its clients a method or a feed. The other name is empty.
func (w *web) checkServed(kindName, method, feed string) error {
	at := slices.IndexFunc(w.apis, func(api kind.API) bool { return api.Name == w.node.currentName(kindName) })
	switch {
	case at < 0:
		return fmt.Errorf("this node does not serve the kind %s", kindName)
	case feed != "" && !slices.ContainsFunc(w.apis[at].Feeds, func(f kind.PublicFeed) bool { return f.Name == feed }):
		return fmt.Errorf("%s has no public feed %s; declare the feed with Public, and run quern generate or pass it to Keeps", kindName, feed)
	case feed == "" && !slices.ContainsFunc(w.apis[at].Methods, func(m kind.Signature) bool { return m.Name == method && !m.Internal }):
		return fmt.Errorf("%s has no handler for %s, or the handler is internal", kindName, method)
	default:
		return nil
	}
}

// exposed returns the methods and feeds that have routes.
func (w *web) exposed() (exposed []kind.API) {
	for _, api := range w.apis {
		open := kind.API{Name: api.Name, Description: api.Description, Types: api.Types}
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

var errNoRoute = failure.New(failure.Denied, "this method or feed is not open to the web; the server's log says why")

// maxMissed limits the names of nonexistent methods and feeds that are logged, because anyone can make up more.
const maxMissed = 256

// logMissed tells the developer, once for each name, what a client must not learn: whether the name exists.
func (w *web) logMissed(ctx context.Context, name routeName) {
	why := w.checkServed(name.kind, name.method, name.feed)
	clip := func(text string) string { return fmt.Sprintf("%.200s", text) }
	name = routeName{clip(name.kind), clip(name.method), clip(name.feed)}

	w.mu.Lock()
	isNew := !w.missed[name] && (why == nil || len(w.missed) < maxMissed)
	if isNew {
		w.missed[name] = true
	}
	w.mu.Unlock()
	if !isNew {
		return
	}
	cause := "it exists, but has no route; to open it, pass it to Node.Web with Allow"
	if why != nil {
		cause = clip(why.Error())
	}
	w.node.cfg.Logger.WarnContext(ctx, "denied a request from the web",
		slog.String("route", name.kind+"/"+cmp.Or(name.feed, name.method)), slog.String("err", cause))
}

// intercept implements server.Interceptor. The rules run after the program's interceptors, because those may
// name the user.
func (w *web) intercept(ctx context.Context, to server.Target, next func(context.Context) error) error {
	name := routeName{w.node.currentName(to.Kind), to.Method, to.Feed}
	r, ok := w.routes[name]
	if !ok {
		w.logMissed(ctx, name)
		return errNoRoute
	}
	if to.Renewed { // the request has been counted
		r.limits = nil
	}
	checks, err := r.decode(to)
	if err != nil {
		return err
	}
	var failed error // the error of the call itself, which the interceptors see whole
	rules := func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
		if err := w.admit(ctx, call, r, checks, to); err != nil {
			return err
		}
		if call.Watch {
			return w.asker.guardStream(ctx, r.streamAsks, call.Key, next)
		}
		if len(r.tenantAsks)+len(r.calledAsks) > 0 && w.waits != nil && w.waits(name.kind, name.method) {
			ctx = w.guardWait(ctx, w.pathCheck(r.guards, grains.Tenant(call.Key), call.Key))
		}
		err := next(ctx)
		if isOutage(err) { // the client will retry
			w.limiter.giveBack(ctx, r.limits, call.Caller.User)
		}
		return err
	}
	err = w.node.interceptor(append(slices.Clip(w.chain), rules))(ctx, to, func(ctx context.Context) error {
		failed = next(conceal.With(ctx, r.shown))
		return failed
	})
	if e, ok := errors.AsType[*failure.Error](err); ok && errors.Is(err, failed) {
		return server.Conceal(ctx, w.node.cfg.Logger, to.Kind+"/"+cmp.Or(to.Feed, to.Method), e)
	}
	return err
}

// requestChecks holds the checks of a call that depend on its request.
type requestChecks struct {
	allows  kind.Rule // may be nil
	reached []string  // the other keys that the request names
}

func (r route) decode(to server.Target) (checks requestChecks, err error) {
	if r.bind == nil && r.reaches == nil {
		return checks, nil
	}
	q := &quernv1.GrainCommand{Request: to.Request, Encoding: to.Encoding, Strict: to.Strict}
	if r.bind != nil {
		checks.allows, err = r.bind(q)
	}
	for _, reaches := range r.reaches {
		if err == nil {
			checks.reached, err = reaches(checks.reached, q)
		}
	}
	return checks, err
}

// admit returns nil if the limits and the rules of a route admit a call. A user's limits come first, so that they also
// limit the reads of the rules. An anonymous caller causes no reads, and must be told to log in instead of to wait.
func (w *web) admit(ctx context.Context, call grains.Call, r route, checks requestChecks, to server.Target) error {
	user := call.Caller.User
	if user == "" {
		if err := w.applyRules(ctx, call, r, checks); err != nil {
			return err
		}
		return w.count(ctx, r.limits, user, to)
	}
	if err := w.count(ctx, r.limits, user, to); err != nil {
		return err
	}
	err := w.applyRules(ctx, call, r, checks)
	if !to.Watch && isUnanswered(ctx, err) {
		w.limiter.giveBack(ctx, r.limits, user)
	}
	return err
}

// count counts a request against limits, unless it only restarts a watch. A page also restarts the watches that were denied.
func (w *web) count(ctx context.Context, limits []*rateLimit, user string, to server.Target) error {
	if len(limits) == 0 || (to.Watch && w.limiter.tryRestart(w.limiter.watchOf(ctx, user, to))) {
		return nil
	}
	if refused := w.limiter.take(ctx, limits, user); refused != nil {
		return refused
	}
	if to.Watch {
		w.limiter.remember(w.limiter.watchOf(ctx, user, to))
	}
	return nil
}

// applyRules returns nil if all rules of a route admit a call.
func (w *web) applyRules(ctx context.Context, call grains.Call, r route, checks requestChecks) error {
	if len(r.tenantAsks) > 0 {
		tenant := grains.Tenant(call.Key)
		if r.ofTenant && tenant != call.Key {
			tenant = ""
		}
		if refused := w.asker.check(ctx, r.tenantAsks, tenant); refused != nil {
			return cmp.Or[error](ctx.Err(), refused) // a stream must end for the reason that has canceled it
		}
		if r.writes || len(checks.reached) > 0 {
			if err := w.checkWritten(ctx, r.tenantAsks, call, checks.reached); err != nil {
				return err
			}
		}
	}
	if refused := w.asker.check(ctx, r.calledAsks, call.Key); refused != nil {
		return cmp.Or[error](ctx.Err(), refused)
	}
	switch {
	case checks.allows == nil || checks.allows(call.Caller.User, call.Key):
		return nil
	case call.Caller.User == "":
		return errAnonymous
	default:
		return errRule
	}
}
