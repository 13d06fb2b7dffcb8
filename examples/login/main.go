// Command login lets users log in with OpenID Connect, and keeps a private note for each of them.
// docs/guide/login.md explains its settings and its code.
//
// It is a module of its own, so that Quern does not depend on a library for OpenID Connect.
package main

import (
	"context"
	_ "embed"
	"io"
	"log/slog"
	"net/http"
	"os"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

func main() { serve.Program{Kinds: kinds(), Start: start}.Main() }

func kinds() []*grains.Kind { return []*grains.Kind{NewSessionKind(), NewNoteKind()} }

func start(_ context.Context, node *quern.Node) (http.Handler, error) {
	login, err := newLogin(node, os.Getenv, slog.Default())
	if err != nil {
		return nil, err
	}
	return login.wrap(routes(node.Web(open...))), nil
}

var open = []grains.Route{
	NoteMethods.Read.Allow(grains.Owner),
	NoteMethods.Save.Allow(grains.Owner),
}

//go:embed page/index.html
var page string

func routes(api http.Handler) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", api))
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, page) })
	return mux
}

// Note is one user's text. The grain's key is the user.
//
//quern:kind
type Note struct{ Text string }

// Save replaces the text.
func (n *Note) Save(_ *grains.Turn, text string) { n.Text = text }

// Read returns the text.
func (n *Note) Read(*grains.View) string { return n.Text }
