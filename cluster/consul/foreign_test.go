package consul_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/consul"
)

// TestAnswersOfOthers checks that a response from a proxy, a login page or a restarting load
// balancer is never taken as proof that a request was rejected, or that a session or record is
// gone.
func TestAnswersOfOthers(t *testing.T) {
	t.Parallel()
	pages := map[string]struct {
		status int
		body   string
	}{
		"no route":               {http.StatusNotFound, "default backend - 404"},
		"an empty list":          {http.StatusOK, "[]"},
		"forbidden":              {http.StatusForbidden, "<html><h1>403 Forbidden</h1></html>"},
		"not logged in":          {http.StatusUnauthorized, "missing session cookie"},
		"a session of the login": {http.StatusInternalServerError, "invalid session"},
		"a reply cut off":        {http.StatusBadGateway, "upstream sent a response that is too large"},
		"a request cut off":      {http.StatusRequestEntityTooLarge, "<html>Request Entity Too Large</html>"},
		"too many requests":      {http.StatusTooManyRequests, "rate limit exceeded, try again later or against a different server"},
		"bad gateway":            {http.StatusBadGateway, "<html>502 Bad Gateway</html>"},
		"unavailable":            {http.StatusServiceUnavailable, "no healthy upstream"},
		"timeout":                {http.StatusGatewayTimeout, "upstream request timeout"},
		"the leader has changed": {http.StatusInternalServerError, "rpc error making call: raft apply failed: leadership lost while committing log"},
		"the server has ended":   {http.StatusInternalServerError, "rpc error making call: EOF"},
	}
	locks := lockWrites(1, 5)
	writes := map[string]func(context.Context, *consul.Authority) ([]cluster.Result, error){
		"create": func(ctx context.Context, a *consul.Authority) ([]cluster.Result, error) { return a.Create(ctx, locks) },
		"acquire": func(ctx context.Context, a *consul.Authority) ([]cluster.Result, error) {
			return a.Acquire(ctx, "s", locks)
		},
		"release": func(ctx context.Context, a *consul.Authority) ([]cluster.Result, error) {
			return a.Release(ctx, "s", locks)
		},
		"check": func(ctx context.Context, a *consul.Authority) ([]cluster.Result, error) {
			return a.CheckHeld(ctx, "s", upTo(1))
		},
	}
	calls := map[string]func(context.Context, *consul.Authority) error{
		"establish": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.Establish(ctx, cluster.Record{})
			return err
		},
		"table": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.Table(ctx, cluster.Watch{})
			return err
		},
		"members": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.Members(ctx, cluster.Watch{})
			return err
		},
		"sessions": func(ctx context.Context, a *consul.Authority) error { _, err := a.Sessions(ctx); return err },
		"placement": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.PutPlacement(ctx, "s", 1, nil)
			return err
		},
	}
	for name, page := range pages {
		a := scripted(t, func(*http.Request) (*http.Response, error) { return answer(page.status, page.body), nil })
		for what, call := range writes {
			results, err := call(t.Context(), a)
			if !errors.Is(err, cluster.ErrUnreachable) || results[0].Verdict != cluster.Unknown {
				t.Errorf("%s: %s: %v, %v", name, what, results, err)
			}
		}
		for what, call := range calls {
			if err := call(t.Context(), a); !errors.Is(err, cluster.ErrUnreachable) {
				t.Errorf("%s: %s: %v", name, what, err)
			}
		}
	}
}

// TestSessionIsKept checks that a session counts as lost only if Consul says so. An error from a
// proxy that has no route to Consul must not count as the loss of the session.
func TestSessionIsKept(t *testing.T) {
	t.Parallel()
	const empty = "[]"
	headers := http.Header{"X-Consul-Index": {"9"}, "X-Consul-Lastcontact": {"0"}, "X-Consul-Knownleader": {"true"}}
	tests := map[string]struct {
		path   string // the requests that get this status and body
		status int
		body   string
		served bool // whether Consul itself responds to the session lookup
		want   error
	}{
		"no way to the check":   {"/v1/agent/check/update/", http.StatusNotFound, "default backend - 404", true, cluster.ErrUnreachable},
		"the check is gone":     {"/v1/agent/check/update/", http.StatusNotFound, `Unknown check ID "check-x". Ensure that the check ID is passed, not the check name.`, true, cluster.ErrSessionLost},
		"no way to the session": {"/v1/session/renew/", http.StatusNotFound, "default backend - 404", false, cluster.ErrUnreachable},
		"the session is gone":   {"/v1/session/renew/", http.StatusNotFound, "Session id 's' not found", true, cluster.ErrSessionLost},
		"a proxy forbids it":    {"/v1/session/renew/", http.StatusForbidden, "<h1>403 Forbidden</h1>", true, cluster.ErrUnreachable},
		"Consul forbids it":     {"/v1/session/renew/", http.StatusForbidden, "Permission denied", true, cluster.ErrDenied},
	}
	for name, test := range tests {
		joined := false
		a := scripted(t, func(r *http.Request) (*http.Response, error) {
			switch {
			case joined && strings.HasPrefix(r.URL.Path, test.path):
				return answer(test.status, test.body), nil
			case r.URL.Path == "/v1/session/create":
				return answer(http.StatusOK, `{"ID":"s"}`), nil
			case strings.HasPrefix(r.URL.Path, "/v1/session/info/"), strings.HasPrefix(r.URL.Path, "/v1/health/"):
				response := answer(http.StatusOK, empty)
				if test.served {
					response.Header = headers.Clone()
				}
				return response, nil
			default:
				return answer(http.StatusOK, ""), nil
			}
		})
		join(t, a, "a")
		joined = true
		// Use another session, whose last renewal is unknown, to force a renewal.
		if err := a.KeepAlive(t.Context(), "t"); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
	}
}
