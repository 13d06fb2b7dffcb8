package main

import (
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"fmt"
	"net/http"
	"strings"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// host is a *quern.Node, or a test world.
type host interface {
	handles.Invoker
	Web(routes ...grains.Route) http.Handler
}

type service struct {
	node   host
	secret []byte // shared with the payment provider
}

func (s service) routes() http.Handler {
	api := s.node.Web(
		OrgMethods.Create.Allow(grains.LoggedIn),
		Member.Allow(OrgMethods.RoleOf, OrgMethods.Spend, OrgMethods.Invoices, OrgMethods.Dashboard,
			quern.Route("/orgs/{tenant}/totals", quern.JSON(s.totals))),
		Admin.Allow(OrgMethods.SetRole, OrgMethods.NewKey, InvoiceMethods.Issue),
	)
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", s.acceptKeys(api)))
	mux.Handle("/hooks/payments", quern.Webhook(s.isSigned, s.paid))
	return mux
}

// keyUser returns the user for whom an API key stands. No login may have such a name.
func keyUser(key string) string { return fmt.Sprintf("key:%x", sha256.Sum256([]byte(key))) }

// NewKey returns a new API key. A retry with the same idempotency key gets the same one.
func (*Org) NewKey(t *grains.Turn) string {
	key := t.Key() + "/" + rand.Text()
	Roles.Put(t, keyUser(key), "member")
	return key
}

func (s service) acceptKeys(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		scheme, key, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		key = strings.TrimSpace(key)
		if org := grains.Tenant(key); org != "" && strings.EqualFold(scheme, "Bearer") {
			ctx := grains.WithUser(r.Context(), keyUser(key))
			role, err := OrgAt(s.node, org).RoleOf(ctx)
			if err != nil {
				http.Error(w, "cannot check the key", http.StatusServiceUnavailable)
				return
			}
			if role != "" { // otherwise any text would pass grains.LoggedIn
				r = r.WithContext(ctx)
			}
		}
		next.ServeHTTP(w, r)
	})
}

// Event has the few fields that matter of the provider's many.
type Event struct {
	ID, Type, Customer string
	Amount             int64
}

func (s service) isSigned(r *http.Request, body []byte) bool {
	mac := hmac.New(sha256.New, s.secret)
	mac.Write(body)
	return hmac.Equal([]byte(r.Header.Get("Signature")), fmt.Appendf(nil, "%x", mac.Sum(nil)))
}

func (s service) paid(_ http.ResponseWriter, r *http.Request, e Event) (struct{}, error) {
	if e.Type != "payment" {
		return struct{}{}, nil // after an error, the provider would send the event again
	}
	return struct{}{}, OrgAt(s.node, e.Customer).Credit(r.Context(), Payment{e.ID, e.Amount})
}
