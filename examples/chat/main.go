// Command chat serves chat rooms over WebSockets, with presence and cursors. docs/guide/web.md explains its rules.
//
// It is a module of its own, so that Quern does not depend on a library for WebSockets.
package main

import (
	"context"
	"embed"
	"net/http"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

func main() { serve.Program{Kinds: kinds(), Start: start}.Main() }

func kinds() []*grains.Kind { return []*grains.Kind{NewRoomKind(), NewBoardKind()} }

//go:embed page
var page embed.FS

func start(_ context.Context, node *quern.Node) (http.Handler, error) {
	member := grains.AskCalled(RoomMethods.Admits, func(admits bool) bool { return admits })
	api := node.Web(member.Allow(quern.Route("GET /rooms/{key}", sockets(node))))

	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", trustName(api)))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { http.ServeFileFS(w, r, page, "page/chat.html") })
	mux.Handle("GET /page/", http.FileServerFS(page))
	return mux, nil
}

// trustName stands in for a login, and believes the name in the URL. See examples/login for a real one.
func trustName(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(w, r.WithContext(grains.WithUser(r.Context(), r.URL.Query().Get("name"))))
	})
}
