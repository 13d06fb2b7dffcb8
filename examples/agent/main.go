// Command agent is a chat with an AI agent: one grain whose tasks call a language model and a tool.
//
//	go run ./examples/agent
//
// Open http://localhost:8080. The model is a stand-in that needs no key, and no email is really sent.
// To use real ones, pass your own Model and Mailer in main. docs/guide/agents.md explains the code.
package main

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"embed"
	"fmt"
	"io/fs"
	"net/http"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

func main() {
	serve.Program{Kinds: []*grains.Kind{NewConversationKind(pretendToSend, standIn)}, Start: start}.Main()
}

func start(_ context.Context, node *quern.Node) (http.Handler, error) {
	return routes(node.Web(open...)), nil
}

var open = []grains.Route{
	ConversationMethods.Ask.Allow(grains.Owner).Limit(30, time.Minute),
	ConversationMethods.Stop.Allow(grains.Owner),
	ConversationMethods.Decide.Allow(grains.Owner),
	ConversationMethods.Look.Allow(grains.Owner),
	Pieces.Allow(grains.Owner),
}

//go:embed page
var files embed.FS

func routes(api http.Handler) http.Handler {
	page, _ := fs.Sub(files, "page") // fails only for an invalid name
	mux := http.NewServeMux()
	mux.Handle("/", http.FileServerFS(page))
	mux.Handle("/api/", http.StripPrefix("/api", api))
	mux.Handle("/login", quern.JSON(logIn))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if cookie, err := r.Cookie("guest"); err == nil {
			r = r.WithContext(grains.WithUser(r.Context(), guest(cookie.Value)))
		}
		mux.ServeHTTP(w, r)
	})
}

// logIn admits the visitor as a guest, and returns the user. Anyone can become a new guest, with a new budget,
// so a service that pays for its model needs accounts, as in examples/login.
func logIn(w http.ResponseWriter, r *http.Request, _ struct{}) (string, error) {
	if user := grains.UserFrom(r.Context()); user != "" {
		return user, nil
	}
	token := rand.Text()
	secure := r.Header.Get("X-Forwarded-Proto") == "https"
	//nolint:gosec // the cookie is secure behind a proxy with TLS
	http.SetCookie(w, &http.Cookie{Name: "guest", Value: token, HttpOnly: true, Secure: secure, SameSite: http.SameSiteStrictMode})
	return guest(token), nil
}

// guest returns the user who has a token. The store and the log have the user, from which nobody can derive the token.
func guest(token string) string { return fmt.Sprintf("guest-%.16x", sha256.Sum256([]byte(token))) }
