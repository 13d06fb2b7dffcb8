// Command fleet shows couriers on a live map, with their orders, a leaderboard, and the people who are watching.
//
//	go run ./examples/fleet
//
// Open http://localhost:8080 in a normal and in a private window. docs/guide/live.md explains the code.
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

func main() { serve.Program{Kinds: kinds(), Start: start}.Main() }

func start(ctx context.Context, node *quern.Node) (http.Handler, error) {
	go simulate(ctx, node)
	return routes(node.Web(open...)), nil
}

func kinds() []*grains.Kind {
	return []*grains.Kind{NewFleetKind(), NewCourierKind(), NewOrderKind()}
}

var customer = grains.AskCalled(OrderMethods.IsCustomer, func(is bool) bool { return is })

var open = []grains.Route{
	FleetMethods.Dashboard.Allow(grains.Anyone),
	Deliveries.Allow(grains.Anyone),
	CourierMethods.Trail.Allow(grains.Anyone),
	OrderMethods.Place.Allow(grains.LoggedIn).Limit(10, 10*time.Minute),
	customer.Allow(OrderMethods.Cancel),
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

// logIn admits the visitor as a guest, and returns the user. Anyone can become a new guest, with a new rate limit,
// so a real service needs accounts, as in examples/shop.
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

// guest returns the user who has a token. Others see the user, and cannot derive the token from it.
func guest(token string) string { return fmt.Sprintf("guest-%.16x", sha256.Sum256([]byte(token))) }
