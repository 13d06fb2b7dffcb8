package quern

import (
	"fmt"
	"net/http"
	"path"
	"runtime"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/server"
)

// JSON turns a function into an HTTP route beside those of [Node.Web], for work that is more than one call,
// such as a login, a query or a transaction. The JavaScript module calls such a route with post, and repeats
// a request whose outcome is unknown. So f must be safe to repeat: derive the idempotency keys of its writes
// from the header Idempotency-Key, which is set to a random value if the client has not sent it. Like Web, the
// route refuses cookies from a page of another origin. It admits everyone else, unless you pass it to [Route].
//
// The request must be a POST with up to 1 MiB of JSON that has no unknown fields, and no null in place of a
// number. It is decoded like the request of a method, and an empty body is the zero value. The request counts against
// the node's memory for clients, and fails with OVERLOADED if that is used up.
//
// The reply is sent as JSON, in which stored errors are concealed as by Web. To send something else, set the header
// Content-Type and return a string or a []byte, or write the body yourself.
//
// A refusal and any error from Quern reach the client as they would through Web. Another error is logged
// with the default logger of package slog, and the client gets INTERNAL without the error's text. If f has
// written anything with the request's context before it fails, the client is told that the outcome is
// unknown, even after a refusal. Quern cannot see other writes, so fail with an error of your own after those.
func JSON[Q, A any](f func(w http.ResponseWriter, r *http.Request, in Q) (A, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var in Q
		r = r.WithContext(callinfo.CountWrites(r.Context()))
		server.ServeJSON(w, r, node.ClientMemory(), &in, func(w http.ResponseWriter) (any, error) { return f(w, r, in) })
	})
}

// Webhook is like [JSON] for the requests of another system, such as a payment provider. It first passes the
// request and the exact bytes of its body to verify, which must check the signature. If verify returns
// false, the sender gets DENIED, and the body is not decoded.
//
// The request may have any content type and origin, and its JSON may have unknown fields. A number that the sender
// may set to null must be a pointer. If Q is []byte, f gets the body as it is. Both functions can also read the body
// from the request, for example with r.FormValue.
//
// Senders repeat their requests, so f must deduplicate them by the ID of the event.
// Webhook panics if verify is nil.
func Webhook[Q, A any](verify func(r *http.Request, body []byte) bool, f func(w http.ResponseWriter, r *http.Request, event Q) (A, error)) http.Handler {
	if verify == nil {
		panic("quern: a webhook needs a function that verifies its requests") //nolint:forbidigo // a mistake in the program, as for http.ServeMux
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var event Q
		r = r.WithContext(callinfo.CountWrites(r.Context()))
		signed := func(body []byte) bool { return verify(r, body) }
		server.ServeWebhook(w, r, node.ClientMemory(), signed, &event, func(w http.ResponseWriter) (any, error) { return f(w, r, event) })
	})
}

// Route makes a [grains.Route] from one of your own handlers, so that [Node.Web] can serve it behind a rule. The
// pattern is as for http.ServeMux, relative to the result of Web, and its wildcard {tenant} names the grain that
// the rule asks:
//
//	api := node.Web(Admin.Allow(Invite, quern.Route("/orgs/{tenant}/report", quern.JSON(report))))
//
// The handler reads the name with r.PathValue("tenant"), and must touch only that tenant's data. While it
// runs, the rule runs again, and the request's context ends within a minute of a loss of access. [Node.EndStreams]
// ends that context at once, but in a result of [JSON] it ends only the calls that wait. Interceptors do not see
// the request, and the OpenAPI document does not list the route. Web panics if the route has not been passed to
// [grains.Rule.Allow].
//
// A rule from [grains.AskCalled] uses the wildcard {key} instead. Behind both sorts of rule, the key must belong to the tenant.
func Route(pattern string, handler http.Handler) grains.Route {
	_, file, line, _ := runtime.Caller(1)
	route := kind.Route{Site: fmt.Sprintf("%s:%d", path.Base(file), line), Pattern: pattern, Handler: handler}
	return grains.Route(route.Seal())
}
