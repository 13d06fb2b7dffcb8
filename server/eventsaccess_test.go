package server_test

import (
	"net/http"
	"testing"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/server"
)

// TestGetHidesNames checks that a client without a token cannot tell which feeds exist.
func TestGetHidesNames(t *testing.T) {
	t.Parallel()
	_, control := controlled(t, map[string][]string{"shop": {"write counter a*"}})
	s := start(t, replying("1"), control, func(cfg *server.Config) {
		cfg.APIs = []kind.API{{Name: "Room", Feeds: []kind.PublicFeed{{Name: "lines"}}}}
	})
	for _, path := range []string{"/Room/lines", "/Room/other", "/Hall/lines"} {
		if r := do(t, s, http.MethodGet, path+"?key=k", nil); r.code != http.StatusUnauthorized {
			t.Errorf("%s: got %d %s", path, r.code, r.body)
		}
	}
}
