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
		"logout":        func(v *visitor) { v.expect("/logout", none, "{}") },
		"another login": func(v *visitor) { v.expect("/login", Login{"alice@example.com", "a long secret"}, "{}") },
		"erasure":       func(v *visitor) { v.expect("/api/Customer/Leave?key="+v.key, none, "{}") },
	} {
		t.Run(name, func(t *testing.T) {
			w := newShop(t, accept)
			alice := logIn(t, w, "alice@example.com")
			cookie := alice.cookie
			server := httptest.NewServer(alice.site)
			defer server.Close()
			ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second) // before the stream would end by itself
			defer cancel()
			watch := func() *http.Response {
				r, err := http.NewRequestWithContext(ctx, http.MethodGet, server.URL+"/api/Customer/Balance?key="+alice.key, nil)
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
			_, err := Debit.Call(t.Context(), w, alice.key, 1)
			must(t, err)
			events, err := io.ReadAll(open.Body)
			if err != nil || open.StatusCode != http.StatusOK || strings.Contains(string(events), "data: 4999") {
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
