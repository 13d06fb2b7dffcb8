package consul_test

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
)

// TestCheckOutlastsSlowWrites checks that the TTL is long during each write of the agent, and short once writes are quick.
func TestCheckOutlastsSlowWrites(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var (
			ttls  []string
			takes time.Duration // each write
		)
		a := scripted(t, func(r *http.Request) (*http.Response, error) {
			switch r.URL.Path {
			case "/v1/agent/service/register":
				var service api.AgentServiceRegistration
				if err := json.NewDecoder(r.Body).Decode(&service); err != nil {
					t.Error(err)
				}
				ttls = append(ttls, service.Check.TTL)
			case "/v1/session/create":
			case "/v1/txn":
				time.Sleep(takes)
				return granted(t, r), nil
			default:
				return answer(http.StatusOK, `[{"ID":"s"}]`), nil
			}
			if !wake.After(takes, r.Context().Done()) {
				return nil, r.Context().Err()
			}
			return answer(http.StatusOK, `{"ID":"s"}`), nil
		})
		want := func(event string, err error, registered ...string) {
			t.Helper()
			if err != nil || !slices.Equal(ttls, registered) {
				t.Errorf("%s has registered the TTLs %v, want %v: %v", event, ttls, registered, err)
			}
			ttls = nil
		}
		keepAlive := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), cluster.DefaultCheckTTL/3)
			defer cancel()
			return a.KeepAlive(ctx, "s")
		}
		acquire := func() error {
			_, err := a.Acquire(t.Context(), "s", []cluster.LockWrite{{Index: 1}})
			return err
		}

		join(t, a, "a")
		want("a quick join", nil, "15s", "2s")
		want("a quick announcement", a.Announce(t.Context(), "s", cluster.Cordoned), "15s", "2s")
		want("a renewal", keepAlive())

		takes = 2 * time.Second
		want("a slow announcement", a.Announce(t.Context(), "s", cluster.Ready), "15s")
		want("a slow write", acquire())
		want("a renewal after slow writes", keepAlive())
		takes = 0
		want("a quick write", acquire())
		want("a renewal after a quick write", keepAlive(), "15s", "2s")

		takes = 2 * time.Second
		join(t, a, "b")
		want("a slow join", nil, "15s")
		time.Sleep(30 * time.Second)
		want("a later renewal", keepAlive(), "15s")
		want("the next renewal", keepAlive())
		takes = 0
		time.Sleep(30 * time.Second)
		want("a renewal after the recovery", keepAlive(), "15s", "2s")
	})
}
