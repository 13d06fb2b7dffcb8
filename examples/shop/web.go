package main

import (
	"context"
	"embed"
	"io/fs"
	"log/slog"
	"net/http"
	"strings"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/keyspace"
)

//go:embed page
var files embed.FS

// open lists the methods that browsers may call. All others are denied.
var open = []grains.Route{
	Look.Allow(grains.Anyone),
	Hold.Allow(grains.LoggedIn),
	Balance.Allow(grains.Owner),
	Leave.Allow(grains.Owner),
}

var errAnonymous = failure.New(failure.Unauthenticated, "log in first")

// site serves the shop from a node or a test world.
type site struct {
	node interface {
		handles.Invoker
		EndStreams(ctx context.Context, user string) error
	}
}

// routes serves the page, the shop's own routes, and the open methods in api.
func (s site) routes(api http.Handler) http.Handler {
	page, _ := fs.Sub(files, "page") // fails only for an invalid name
	mux := http.NewServeMux()
	mux.Handle("/", http.FileServerFS(page))
	mux.Handle("/api/", http.StripPrefix("/api", api))
	mux.Handle("/login", quern.JSON(s.logIn))
	mux.Handle("/logout", quern.JSON(s.logOut))
	mux.Handle("/buy", quern.JSON(s.buy))
	mux.Handle("/account", quern.JSON(s.account))
	return s.identify(mux)
}

// identify tells Quern which customer has sent a request.
func (s site) identify(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if cookie, err := r.Cookie("session"); err == nil {
			customer, token, _ := strings.Cut(cookie.Value, ":")
			valid, err := HasSession.Call(r.Context(), s.node, customer, token)
			if err != nil && keyspace.Check(customer) == nil {
				http.Error(w, "cannot check the session", http.StatusServiceUnavailable) // the page retries
				return
			}
			if valid {
				r = r.WithContext(grains.WithUser(r.Context(), customer))
			}
		}
		next.ServeHTTP(w, r)
	})
}

func (s site) logIn(w http.ResponseWriter, r *http.Request, in Login) (none struct{}, _ error) {
	in.Email = strings.ToLower(strings.TrimSpace(in.Email))
	customer := digest(in.Email)
	token, err := LogIn.Call(r.Context(), s.node, customer, in)
	if err == nil {
		s.endStreams(r.Context(), customer) // the new session has replaced any other
		secure := r.Header.Get("X-Forwarded-Proto") == "https"
		//nolint:gosec // the cookie is secure behind a proxy with TLS
		http.SetCookie(w, &http.Cookie{Name: "session", Value: customer + ":" + token, HttpOnly: true, Secure: secure, SameSite: http.SameSiteStrictMode})
	}
	return none, err
}

func (s site) logOut(_ http.ResponseWriter, r *http.Request, none struct{}) (struct{}, error) {
	customer := grains.UserFrom(r.Context())
	if customer == "" {
		return none, nil
	}
	_, err := LogOut.Call(r.Context(), s.node, customer, none)
	s.endStreams(r.Context(), customer)
	return none, err
}

// endStreams makes the customer's open pages pass through identify again.
func (s site) endStreams(ctx context.Context, customer string) {
	if err := s.node.EndStreams(ctx, customer); err != nil {
		slog.WarnContext(ctx, "a revoked session may get updates for another minute", slog.Any("err", err))
	}
}

// buy sells the seats, debits the wallet and places the order, or does none of that.
func (s site) buy(_ http.ResponseWriter, r *http.Request, p Purchase) (order string, _ error) {
	customer := grains.UserFrom(r.Context())
	if customer == "" {
		return "", errAnonymous
	}
	order = digest(customer + r.Header.Get("Idempotency-Key")) // the same for each retry

	txn := handles.NewTxn(s.node, p.Event).IdempotencyKey(order)
	Sell.In(txn, p.Event, p)
	Debit.In(txn, customer, p.Credit)
	Place.In(txn, order, p)
	return order, txn.Commit(r.Context())
}

// Account is the reply of the route /account. It is empty for an anonymous caller.
type Account struct {
	Customer string
	Orders   []*Order
}

func (s site) account(_ http.ResponseWriter, r *http.Request, _ struct{}) (Account, error) {
	a := Account{Customer: grains.UserFrom(r.Context())}
	for order, err := range ByCustomer.Find(r.Context(), s.node, a.Customer) {
		if err != nil {
			return a, err
		}
		a.Orders = append(a.Orders, order.State)
	}
	return a, nil
}
