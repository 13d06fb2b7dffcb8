package quern

import (
	"net/http"

	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/server"
)

// JSON turns a function into an HTTP route beside those of [Node.Web], for work that is more than one call,
// such as a login, a query or a transaction. The JavaScript module calls such a route with post, and repeats
// a request whose outcome is unknown. So f must be safe to repeat: derive the idempotency keys of its writes
// from the header Idempotency-Key, which is set to a random value if the client has not sent it. Like Web, the
// route refuses cookies from a page of another origin. It admits everyone else, so f must check the user.
//
// The request must be a POST with up to 1 MiB of JSON that has no unknown fields, and no null in place of a
// number. An empty body is the zero value. The function may set headers, but must not write a body. The request
// counts against the node's memory for clients, and fails with OVERLOADED if that is used up.
//
// A refusal and any error from Quern reach the client as they would from a method. Another error is logged
// with the default logger of package slog, and the client gets INTERNAL without the error's text. If f has
// written anything with the request's context before it fails, the client is told that the outcome is
// unknown, even after a refusal. Quern cannot see other writes, so fail with an error of your own after those.
func JSON[Q, A any](f func(w http.ResponseWriter, r *http.Request, in Q) (A, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var in Q
		r = r.WithContext(callinfo.CountWrites(r.Context()))
		server.ServeJSON(w, r, node.ClientMemory(), &in, func() (any, error) { return f(w, r, in) })
	})
}
