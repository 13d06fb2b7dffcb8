package main

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestARevokedSessionGetsNoUpdates(t *testing.T) {
	for name, revoke := range map[string]func(*visitor){
		"logout":        func(v *visitor) { v.expect("/api/Customer/LogOut?key="+v.key, none, "{}") },
		"another login": func(v *visitor) { v.expect("/login", Login{"alice@example.com", "a long secret"}, v.key) },
		"erasure":       func(v *visitor) { v.expect("/api/Customer/Leave?key="+v.key, none, "{}") },
	} {
		t.Run(name, func(t *testing.T) {
			w := newShop(t, &provider{})
			alice := logIn(t, w, "alice@example.com")
			cookie := alice.cookie
			server := httptest.NewServer(alice.site)
			defer server.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second) // before the stream would end by itself
			defer cancel()
			watch := func() *http.Response {
				r, err := http.NewRequestWithContext(ctx, http.MethodGet, server.URL+"/api/Customer/Look?key="+alice.key, nil)
				must(t, err)
				r.Header.Set("Cookie", cookie)
				response, err := server.Client().Do(r)
				must(t, err)
				return response
			}
			open := watch()
			defer open.Body.Close()

			revoke(alice)
			w.Settle()
			logIn(t, w, "alice@example.com")
			must(t, CustomerAt(w, alice.key).Pay(t.Context(), Order{Wallet: 1, ID: "o1"}))
			events, err := io.ReadAll(open.Body)
			if err != nil || open.StatusCode != http.StatusOK || strings.Contains(string(events), `"Cents":4999`) {
				t.Errorf("the old session got %q, %v", events, err)
			}
			again := watch()
			defer again.Body.Close()
			if again.StatusCode != http.StatusUnauthorized {
				t.Errorf("the old session got the status %d when it resumed", again.StatusCode)
			}
		})
	}
}
