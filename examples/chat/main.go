// Command chat runs a node with chat rooms, and serves a web page for them. The page calls the rooms
// through the program's own HTTP server, and follows a room's lines.
//
//	go run ./examples/chat
//
// Open http://localhost:8080 in a normal and in a private window, and log in under two names. Then kill
// the program and start it again: no line is lost or repeated. Anyone can read the rooms. The first
// login under a name sets its password, and nobody can write under that name without the password.
package main

import (
	"context"
	"embed"
	"io/fs"
	"net/http"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

//go:embed page
var files embed.FS

func main() {
	serve.Program{Kinds: []*grains.Kind{NewRoomKind(), NewUserKind()}, Start: start}.Main()
}

func start(_ context.Context, node *quern.Node) (http.Handler, error) {
	return routes(node, node.Web(open...)), nil
}

// routes serves the web page, the login and the rooms. The argument api is the node's handler for the
// rooms.
func routes(node handles.Invoker, api http.Handler) http.Handler {
	login := sessions{node}
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", login.identify(api)))
	mux.Handle("POST /login", quern.JSON(login.logIn))
	mux.Handle("POST /logout", quern.JSON(login.logOut))
	mux.Handle("POST /me", quern.JSON(login.me))
	mux.Handle("/", page())
	return mux
}

// page serves the web page's files.
func page() http.Handler {
	static, _ := fs.Sub(files, "page") // fails only for an invalid name
	server := http.FileServerFS(static)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// The browser runs only the page's own scripts, and refuses to turn strings into markup.
		w.Header().Set("Content-Security-Policy", "default-src 'self'; img-src data:; require-trusted-types-for 'script'")
		server.ServeHTTP(w, r)
	})
}
