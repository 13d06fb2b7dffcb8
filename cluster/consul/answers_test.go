package consul_test

import (
	"context"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/consul"
)

// A trip is an http.RoundTripper that responds without using the network.
type trip func(*http.Request) (*http.Response, error)

func (t trip) RoundTrip(r *http.Request) (*http.Response, error) { return t(r) }

// scripted returns an authority whose requests are handled by f.
func scripted(t *testing.T, f trip) *consul.Authority {
	t.Helper()
	conf := api.DefaultConfig()
	conf.HttpClient = &http.Client{Transport: f}
	return connect(t, consul.Config{Cluster: "c", API: conf})
}

func answer(status int, body string) *http.Response {
	return &http.Response{StatusCode: status, Header: http.Header{}, Body: io.NopCloser(strings.NewReader(body))}
}

// opsIn decodes the operations of a transaction.
func opsIn(t *testing.T, r *http.Request) api.TxnOps {
	t.Helper()
	var ops api.TxnOps
	if err := json.NewDecoder(r.Body).Decode(&ops); err != nil {
		t.Error(err)
	}
	return ops
}

// granted responds to a transaction as if all its operations had succeeded.
func granted(t *testing.T, r *http.Request) *http.Response {
	t.Helper()
	var response api.TxnResponse
	for _, op := range opsIn(t, r) {
		response.Results = append(response.Results, &api.TxnResult{KV: &api.KVPair{Key: op.KV.Key, ModifyIndex: 7}})
	}
	body, err := json.Marshal(response)
	if err != nil {
		t.Error(err)
	}
	return answer(http.StatusOK, string(body))
}

func upTo(n uint32) []uint32 {
	shards := make([]uint32, n)
	for i := range shards {
		shards[i] = uint32(i)
	}
	return shards
}

// TestAnswersThatProveNothing covers responses that name some locks, but allow no conclusion about
// the other locks in the request.
func TestAnswersThatProveNothing(t *testing.T) {
	t.Parallel()
	const session = `failed session check for key \"quern/c/shards/00001\", current session \"\" != \"s\"`
	tests := []struct {
		name   string
		status int
		body   string
		want   error
		others cluster.Verdict // the verdict for the shards that are not named
	}{
		{"a lock is another's", 409, `{"Errors":[{"OpIndex":1,"What":"` + session + `"}]}`, nil, cluster.Done},
		{"a right is missing", 409, `{"Errors":[{"OpIndex":1,"What":"Permission denied"}]}`, cluster.ErrDenied, cluster.Refused},
		{
			"a lock is another's and a right is missing", 409,
			`{"Errors":[{"OpIndex":1,"What":"` + session + `"},{"OpIndex":2,"What":"Permission denied"}]}`,
			cluster.ErrDenied, cluster.Refused,
		},
		{"words that nobody knows", 409, `{"Errors":[{"OpIndex":1,"What":"surprise"}]}`, cluster.ErrUnreachable, cluster.Unknown},
		{"an operation that was not asked for", 409, `{"Errors":[{"OpIndex":9,"What":"` + session + `"}]}`, cluster.ErrUnreachable, cluster.Unknown},
		{"no reason", 409, `{}`, cluster.ErrUnreachable, cluster.Unknown},
		{"no results", 200, `{}`, cluster.ErrUnreachable, cluster.Unknown},
		{"results of others", 200, `{"Results":[{"KV":{"Key":"a"}},{"KV":{"Key":"b"}},{"KV":{"Key":"c"}}]}`, cluster.ErrUnreachable, cluster.Unknown},
		{"no leader", 500, `No cluster leader`, cluster.ErrUnreachable, cluster.Unknown},
		{"another service", 200, `<html>`, cluster.ErrUnreachable, cluster.Unknown},
		{"a token that is gone", 403, `ACL not found`, cluster.ErrDenied, cluster.Refused},
		{"too many requests", 429, `Your IP is issuing too many concurrent connections`, cluster.ErrUnreachable, cluster.Unknown},
	}
	for _, test := range tests {
		authority := scripted(t, func(*http.Request) (*http.Response, error) { return answer(test.status, test.body), nil })
		results, err := authority.CheckHeld(t.Context(), "s", upTo(3))
		if !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", test.name, err, test.want)
		}
		for i, r := range results {
			if i != 1 && r.Verdict != test.others {
				t.Errorf("%s: shard %d is %v, want %v", test.name, i, r.Verdict, test.others)
			}
			if i == 1 && r.Verdict == cluster.Done {
				t.Errorf("%s: the shard that is named is held", test.name)
			}
		}
	}
}

// TestLostReplies checks the verdicts if the reply to one of a call's transactions is lost.
// Earlier transactions are Done, the transaction whose reply was lost is Unknown, and the
// transactions that were never sent are Refused.
func TestLostReplies(t *testing.T) {
	t.Parallel()
	requests := 0
	authority := scripted(t, func(r *http.Request) (*http.Response, error) {
		requests++
		if requests == 2 {
			return nil, errors.New("connection reset by peer")
		}
		return granted(t, r), nil
	})
	var locks []cluster.LockWrite
	for _, shard := range upTo(80) {
		locks = append(locks, cluster.LockWrite{Shard: shard, Index: 5})
	}
	results, err := authority.Acquire(t.Context(), "s", locks)
	if !errors.Is(err, cluster.ErrUnreachable) || requests != 2 {
		t.Errorf("%v after %d requests", err, requests)
	}
	for i, r := range results {
		want := cluster.Result{Shard: uint32(i), Verdict: cluster.Done, Index: 7}
		switch {
		case i >= 64:
			want = cluster.Result{Shard: uint32(i), Verdict: cluster.Refused}
		case i >= 32:
			want = cluster.Result{Shard: uint32(i), Verdict: cluster.Unknown}
		}
		if r != want {
			t.Errorf("%+v, want %+v", r, want)
		}
	}
}

// TestCheckInParts checks that one failed transaction of a CheckHeld call does not affect the
// call's other transactions.
func TestCheckInParts(t *testing.T) {
	t.Parallel()
	authority := scripted(t, func(r *http.Request) (*http.Response, error) {
		if !r.URL.Query().Has("consistent") || r.URL.Query().Has("stale") {
			t.Errorf("a check asks %s", r.URL)
		}
		body, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		if strings.Contains(string(body), "shards/00064") {
			return nil, errors.New("connection reset by peer")
		}
		r.Body = io.NopCloser(strings.NewReader(string(body)))
		return granted(t, r), nil
	})
	results, err := authority.CheckHeld(t.Context(), "s", upTo(130))
	if !errors.Is(err, cluster.ErrUnreachable) {
		t.Errorf("%v", err)
	}
	for i, r := range results {
		want := cluster.Done
		if i >= 64 && i < 128 {
			want = cluster.Unknown
		}
		if r.Verdict != want {
			t.Errorf("shard %d is %v, want %v", i, r.Verdict, want)
		}
	}
}

// TestSilentServers checks that KeepAlive tells a silent agent from an agent whose servers are silent.
func TestSilentServers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		silentPath := "none"
		a := scripted(t, func(r *http.Request) (*http.Response, error) {
			if !strings.HasPrefix(r.URL.Path, silentPath) {
				return answer(http.StatusOK, `{"ID":"s"}`), nil
			}
			<-r.Context().Done()
			return nil, r.Context().Err()
		})
		join(t, a, "a")
		for path, checked := range map[string]bool{"/v1/session/": true, "/v1/agent/": false} {
			silentPath = path
			if err := a.KeepAlive(t.Context(), "other"); !errors.Is(err, cluster.ErrUnreachable) || errors.Is(err, cluster.ErrOnlyChecked) != checked {
				t.Errorf("%s is silent: %v", path, err)
			}
		}
	})
}

// TestSilence checks that every call times out as documented if the address never responds, both
// with and without a deadline from the caller.
func TestSilence(t *testing.T) {
	t.Parallel()
	locks := []cluster.LockWrite{{Shard: 1, Index: 1}}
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
		"lead":     func(ctx context.Context, a *consul.Authority) error { _, err := a.Lead(ctx, "s"); return err },
		"challenge": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.PutChallenge(ctx, cluster.Incarnation{1})
			return err
		},
		"placement": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.PutPlacement(ctx, "s", 1, nil)
			return err
		},
		"create":  func(ctx context.Context, a *consul.Authority) error { _, err := a.Create(ctx, locks); return err },
		"acquire": func(ctx context.Context, a *consul.Authority) error { _, err := a.Acquire(ctx, "s", locks); return err },
		"release": func(ctx context.Context, a *consul.Authority) error { _, err := a.Release(ctx, "s", locks); return err },
		"check": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.CheckHeld(ctx, "s", upTo(1))
			return err
		},
		"join": func(ctx context.Context, a *consul.Authority) error {
			_, err := a.Join(ctx, member("a"), time.Second)
			return err
		},
		"ping":       func(ctx context.Context, a *consul.Authority) error { return a.Ping(ctx) },
		"keep alive": func(ctx context.Context, a *consul.Authority) error { return a.KeepAlive(ctx, "s") },
		"announce":   func(ctx context.Context, a *consul.Authority) error { return a.Announce(ctx, "s", cluster.Ready) },
		"leave":      func(ctx context.Context, a *consul.Authority) error { return a.Leave(ctx, "s") },
	}
	synctest.Test(t, func(t *testing.T) {
		silent := false
		a := scripted(t, func(r *http.Request) (*http.Response, error) {
			if !silent {
				return answer(http.StatusOK, `{"ID":"s"}`), nil
			}
			<-r.Context().Done()
			return nil, r.Context().Err()
		})
		join(t, a, "a")
		silent = true
		takes := func(name string, want time.Duration, call func() error) {
			t.Helper()
			began := time.Now()
			if err := call(); !errors.Is(err, cluster.ErrUnreachable) || time.Since(began) != want {
				t.Errorf("%s: after %v: %v", name, time.Since(began), err)
			}
		}
		for name, call := range calls {
			takes(name, 5*time.Second, func() error { return call(t.Context(), a) })
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			takes(name+" with a deadline", time.Second, func() error { return call(ctx, a) })
			cancel()
		}
		takes("watch", time.Minute+time.Minute/16+5*time.Second, func() error {
			_, err := a.Table(t.Context(), cluster.Watch{Index: 1, Wait: time.Minute})
			return err
		})
	})
}

func TestPlacementTooLarge(t *testing.T) {
	t.Parallel()
	authority := scripted(t, func(*http.Request) (*http.Response, error) {
		return answer(http.StatusRequestEntityTooLarge, "Request body(600000 bytes) too large, max size: 524288 bytes"), nil
	})
	if _, err := authority.PutPlacement(t.Context(), "s", 1, nil); !errors.Is(err, cluster.ErrDenied) {
		t.Errorf("%v", err)
	}
}

// TestTLS checks that the configuration determines which certificates are trusted.
func TestTLS(t *testing.T) {
	t.Parallel()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusConflict)
		_, _ = io.WriteString(w, `{"Errors":[{"OpIndex":0,"What":"failed session check for key"}]}`)
	}))
	server.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, 0) // handshakes are expected to fail
	server.StartTLS()
	defer server.Close()
	known := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	for _, test := range []struct {
		ca   []byte
		want error
	}{{known, nil}, {nil, cluster.ErrUnreachable}} {
		a := connect(t, consul.Config{Cluster: "c", Address: server.URL, API: &api.Config{TLSConfig: api.TLSConfig{CAPem: test.ca}}})
		if _, err := a.CheckHeld(t.Context(), "s", []uint32{1}); !errors.Is(err, test.want) {
			t.Errorf("%v, want %v", err, test.want)
		}
		a.Close()
	}
}

// TestFiltered checks that the authority returns an error if Consul's ACLs have removed entries
// from a list.
func TestFiltered(t *testing.T) {
	t.Parallel()
	authority := scripted(t, func(*http.Request) (*http.Response, error) {
		r := answer(http.StatusOK, "[]")
		r.Header.Set("X-Consul-Results-Filtered-By-ACLs", "true")
		r.Header.Set("X-Consul-Index", "9")
		r.Header.Set("X-Consul-LastContact", "0") // without this header, the library ignores the remaining headers
		return r, nil
	})
	_, errTable := authority.Table(t.Context(), cluster.Watch{})
	_, errMembers := authority.Members(t.Context(), cluster.Watch{})
	_, errEstablish := authority.Establish(t.Context(), cluster.Record{})
	for _, err := range []error{errTable, errMembers, errEstablish} {
		if !errors.Is(err, cluster.ErrDenied) {
			t.Errorf("%v", err)
		}
	}
}

func TestConfig(t *testing.T) {
	for _, name := range []string{"", "A", "-a", "a-", "a_b", "a/b", "ä", strings.Repeat("a", 41)} {
		if _, err := consul.New(consul.Config{Cluster: name}); err == nil {
			t.Errorf("the name %q is taken", name)
		}
	}
	if _, err := consul.New(consul.Config{Cluster: "c", Timeout: -1}); err == nil {
		t.Error("a negative timeout is taken")
	}
	t.Setenv("CONSUL_HTTP_ADDR", "env:1")
	t.Setenv("CONSUL_HTTP_TOKEN", "secret")
	t.Setenv("CONSUL_HTTP_AUTH", "user:word")
	t.Setenv("CONSUL_NAMESPACE", "space")
	t.Setenv("CONSUL_PARTITION", "part")
	asked := 0
	look := trip(func(r *http.Request) (*http.Response, error) {
		asked++
		user, word, _ := r.BasicAuth()
		got := fmt.Sprint(r.URL.Host, " ", r.Header.Get("X-Consul-Token"), " ", user, ":", word, " ", r.URL.Query().Get("ns"), " ", r.URL.Query().Get("partition"))
		if got != "given:2 secret user:word space part" {
			t.Errorf("asked %s", got)
		}
		for _, op := range opsIn(t, r) {
			if op.KV.Namespace != "space" || op.KV.Partition != "part" {
				t.Errorf("operation %+v", op.KV)
			}
		}
		return answer(http.StatusOK, "{}"), nil
	})
	authority := connect(t, consul.Config{
		Cluster: "c", Address: "given:2", API: &api.Config{HttpClient: &http.Client{Transport: look}},
	})
	_, _ = authority.CheckHeld(t.Context(), "s", []uint32{1}) // only the request matters
	if asked != 1 {
		t.Errorf("asked %d times", asked)
	}
}

// TestAgentThatDoesNotSync simulates an agent that accepts registrations but cannot sync them to
// the servers, because the servers reject the agent. Such a rejection happens after restoring a
// snapshot in which the agent's name has another ID.
func TestAgentThatDoesNotSync(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := scripted(t, func(r *http.Request) (*http.Response, error) {
			if r.URL.Path == "/v1/session/create" {
				return answer(http.StatusInternalServerError, "Missing check 'check-a' registration"), nil
			}
			return answer(http.StatusOK, "[]"), nil
		})
		_, err := a.Join(t.Context(), member("a"), cluster.MaxLockDelay)
		if !errors.Is(err, cluster.ErrUnreachable) || !strings.Contains(err.Error(), "see the agent's log for the reason") {
			t.Error(err)
		}
	})
}
