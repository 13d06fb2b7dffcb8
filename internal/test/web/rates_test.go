package web

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// statusOf returns the status of a call, followed by any Retry-After.
func statusOf(t *testing.T, h http.Handler, user, remote, path string) string {
	t.Helper()
	r := protocol{http.MethodPost, path, "application/json", "{}"}.request(t, user)
	r.RemoteAddr = remote
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return strings.TrimSpace(fmt.Sprint(w.Code, " ", w.Header().Get("Retry-After")))
}

func TestARouteLimitsEachUser(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openTenants(t, quiet, nil)
		give(t, node, "acme", "ann", "member")
		give(t, node, "acme", "bob", "member")
		api := node.Web(member.Allow(total, ownRoute, wipe.Allow(grains.Anyone).Limit(1, time.Hour)).Limit(2, time.Minute), member.Allow(secret))
		const read, write, own, free = "/Board/Total?key=acme", "/Tally/Wipe?key=acme", "/orgs/acme/name", "/Board/Secret?key=acme"
		for i, step := range []struct {
			after            time.Duration
			user, path, want string
		}{
			{0, "ann", write, "200"},
			{0, "ann", write, "429 3600"}, // does not count against the group's limit
			{0, "ann", own, "200"},
			{0, "ann", read, "429 30"},
			{0, "ann", own, "429 30"},
			{0, "ann", write, "429 3600"},
			{0, "ann", free, "200"},
			{0, "bob", read, "200"},
			{30*time.Second - time.Millisecond, "ann", read, "429 1"},
			{time.Millisecond, "ann", read, "200"},
			{5 * time.Minute, "ann", read, "200"},
			{0, "ann", read, "200"},
			{0, "ann", read, "429 30"},
			{0, "eve", write, "403"},
			{0, "eve", write, "429 3600"},
			{0, "", write, "401"},
			{0, "", write, "401"},
		} {
			bubble.Pass(step.after)
			if got := statusOf(t, api, step.user, "", step.path); got != step.want {
				t.Errorf("step %d, %v: got %s", i, step, got)
			}
		}
	})
}

func TestARouteLimitsAnonymousCallersByAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		api := openNode(t, boards()).Web(total.Allow(grains.Anyone).Limit(1, time.Second))
		for first, same := range map[string]string{
			"192.0.2.1:1": "192.0.2.1:2", "192.0.2.2": "[::ffff:192.0.2.2]:1", "[2001:db8::1]:1": "2001:db8::2", "2001:db8:1::1": "2001:db8:1::1", "@": "",
		} {
			const path = "/Board/Total?key=a"
			if got := statusOf(t, api, "", first, path) + " " + statusOf(t, api, "", same, path); got != "200 429 1" {
				t.Errorf("%s and %s: got %s", first, same, got)
			}
		}
	})
}

func TestTrustedProxiesTellAnonymousCallersApart(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		api := openNode(t, boards()).Web(total.Allow(grains.Anyone).Limit(1, time.Hour))
		site, err := quern.TrustProxies(api, "10.0.0.0/8", "::1", "::ffff:172.16.0.0/108")
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range []struct{ remote, forwarded, want string }{
			{"10.0.0.1:1", "192.0.2.1", "200"},
			{"10.0.0.1:1", "192.0.2.2", "200"},
			{"[::1]:1", "192.0.2.1:4711", "429"},
			{"172.16.0.1:1", "192.0.2.1", "429"},
			{"[::ffff:10.0.0.2]:1", "192.0.2.1, 10.0.0.3", "429"},
			{"10.0.0.1:1", "192.0.2.3, 192.0.2.1", "429"}, // the client has written the first address
			{"10.0.0.1:1", "192.0.2.3\n192.0.2.1", "429"},
			{"192.0.2.1:1", "192.0.2.3", "429"},
			{"10.0.0.1:1", "", "200"},
			{"10.0.0.1:1", "192.0.2.3, unknown", "429"},
			{"10.0.0.1:1", "[2001:db8::1]", "200"},
		} {
			proxy := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				r.Header["X-Forwarded-For"] = strings.Split(step.forwarded, "\n")
				site.ServeHTTP(w, r)
			})
			if got := statusOf(t, proxy, "", step.remote, "/Board/Total?key=a"); !strings.HasPrefix(got, step.want) {
				t.Errorf("%q: got %s", step, got)
			}
		}
		if _, err := quern.TrustProxies(api, "proxy.example"); err == nil {
			t.Error("a host name is accepted as a proxy")
		}
	})
}

func TestAProxyOnAUnixSocketCountsAsLoopback(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		local                  net.Addr
		proxy, forwarded, want string
	}{
		{new(net.UnixAddr), "127.0.0.1", "192.0.2.3, 192.0.2.1", "192.0.2.1:0"},
		{new(net.UnixAddr), "::1", "192.0.2.1, unix:", "192.0.2.1:0"},
		{new(net.UnixAddr), "10.0.0.0/8", "192.0.2.1", "@"},
		{new(net.TCPAddr), "127.0.0.1", "192.0.2.1", "@"},
	} {
		var got string
		site, err := quern.TrustProxies(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { got = r.RemoteAddr }), c.proxy)
		if err != nil {
			t.Fatal(err)
		}
		r := &http.Request{RemoteAddr: "@", Header: http.Header{"X-Forwarded-For": {c.forwarded}}}
		site.ServeHTTP(nil, r.WithContext(context.WithValue(t.Context(), http.LocalAddrContextKey, c.local)))
		if got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}

func TestALimitWarnsOfAProxyThatIsNotNamed(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		user, remote, forwarded string
		warnings                int
	}{
		{"", "10.0.0.1:1", "192.0.2.1", 1},
		{"", "127.0.0.1:1", "192.0.2.1, 10.0.0.1", 1},
		{"", "10.0.0.1:1", "", 0},
		{"", "10.0.0.1:1", "10.0.0.1", 0}, // as after TrustProxies
		{"", "192.0.2.2:1", "192.0.2.1", 0},
		{"ann", "10.0.0.1:1", "192.0.2.1", 0},
	} {
		var log strings.Builder
		synctest.Test(t, func(t *testing.T) {
			api := openTenants(t, slog.New(slog.NewTextHandler(&log, nil)), nil).Web(total.Allow(grains.Anyone).Limit(1, time.Hour))
			proxy := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				r.Header.Set("X-Forwarded-For", c.forwarded)
				api.ServeHTTP(w, r)
			})
			for range 3 {
				statusOf(t, proxy, c.user, c.remote, "/Board/Total?key=a")
			}
		})
		if n := strings.Count(log.String(), "TrustProxies"); n != c.warnings {
			t.Errorf("%v: got %d warnings", c, n)
		}
	}
}

func TestEachCallOfABatchCounts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openNode(t, boards())
		api := quern.Batches(node.Web(add.Allow(grains.Owner).Limit(3, time.Minute)))
		const one = `{"key":"ann","request":{"By":1}}`
		const refused = `"status":429,"headers":{"Retry-After":"20"},"body":{"reason":"OVERLOADED","outcome":"not_done","retry":true,` +
			`"code":"resource_exhausted","message":"too many calls: limit 3 in 1m0s; try again in 20s"}`
		got := post(t, api, "ann", "/Board/Add", "["+strings.Repeat(one+",", 9)+one+"]", "Content-Type", batchType)
		if sum, err := total.Call(t.Context(), node, "ann", none{}); sum != 3 || err != nil || strings.Count(got, refused) != 7 {
			t.Errorf("the total is %d, %v after %s", sum, err, got)
		}
	})
}

func TestAWatchCountsOnce(t *testing.T) {
	t.Parallel()
	inEachProtocol(t, func(t *testing.T, p protocol) {
		api := openNode(t, boards()).Web(total.Allow(grains.Owner).Limit(1, time.Hour), clicks.Allow(grains.Owner).Limit(1, time.Hour))
		isRefused := func() bool {
			r := p.request(t, "ann")
			ctx, leave := context.WithCancel(r.Context())
			defer leave()
			s := serveStream(api, r.WithContext(ctx))
			return strings.Contains(fmt.Sprint(s, s.header), "too many calls")
		}
		for minute := range 4 {
			if isRefused() {
				t.Errorf("the start in minute %d is refused", minute)
			}
			bubble.Pass(time.Minute)
		}
		for restarts := range 61 {
			if got := isRefused(); got != (restarts == 60) {
				t.Fatalf("after %d restarts, refused is %t", restarts, got)
			}
		}
		bubble.Pass(3 * time.Minute)
		if !isRefused() {
			t.Error("a much later start is free")
		}
	})
}

func TestOnlyTheSameWatchRestarts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openTenants(t, quiet, nil)
		api := node.Web(member.Allow(total).Limit(1, time.Hour))
		for i, step := range []struct{ user, role, key, want string }{
			{"ann", "member", "acme", "data: 0"},
			{"ann", "member", "acme/2", "too many calls"},
			{"ann", "", "acme", "DENIED"},
			{"eve", "", "acme", "DENIED"},
			{"eve", "", "acme", "DENIED"}, // her page keeps trying, which must not lock her out
			{"eve", "", "acme/2", "too many calls"},
		} {
			give(t, node, "acme", step.user, step.role)
			watch := protocol{method: http.MethodGet, path: "/Board/Total?key=" + step.key}
			if got := serveStream(api, watch.request(t, step.user)).String(); !strings.Contains(got, step.want) {
				t.Errorf("step %d, %v: got %s", i, step, got)
			}
		}
	})
}

func TestAnOutageUsesUpNoCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openNode(t, boards())
		api := node.Web(wipe.Allow(grains.Owner).Limit(1, time.Hour))
		for i, want := range []string{"503", "503", "200", "429"} {
			if err := node.SetReadOnly(t.Context(), want == "503"); err != nil {
				t.Fatal(err)
			}
			if got := statusOf(t, api, "ann", "", "/Board/Wipe?key=ann"); !strings.HasPrefix(got, want) {
				t.Errorf("call %d: got %s, want %s", i, got, want)
			}
		}
	})
}

func TestAPagesRetriesUseUpNoCalls(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node := openTenants(t, quiet, nil)
		give(t, node, "acme", "ann", "member")
		own := quern.Route("/wipe/{tenant}", quern.JSON(func(_ http.ResponseWriter, r *http.Request, _ none) (none, error) {
			return wipe.Call(r.Context(), node, "acme", none{})
		}))
		api := node.Web(member.Allow(own, total).Limit(2, time.Hour))
		for i, want := range []string{"503", "503", "200", "429"} {
			serveStream(api, protocols["watch events"].request(t, "ann")) // is denied, and counts once
			if err := node.SetReadOnly(t.Context(), want == "503"); err != nil {
				t.Fatal(err)
			}
			if got := statusOf(t, api, "ann", "", "/wipe/acme"); !strings.HasPrefix(got, want) {
				t.Errorf("call %d: got %s, want %s", i, got, want)
			}
		}
	})
}

func TestAViewBeginsOnceItsLimitAllows(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		api := openNode(t, boards()).Web(total.Allow(grains.Owner).Limit(1, 10*time.Second))
		post(t, api, "ann", "/Board/Total?key=ann", "{}")
		s := serveStream(api, protocols["views"].request(t, "ann"))
		bubble.Pass(12 * time.Second)
		if got := s.String(); strings.Count(got, "too many calls") != 1 || !strings.Contains(got, `{"view":0,"reply":0}`) {
			t.Errorf("got %s", got)
		}
	})
}

func TestAWaitingCallCountsOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		node, _ := traySite(t)
		s := serveStream(node.Web(member.Allow(takeLetter).Limit(1, time.Hour)), waysToWait["alone"].request(t, "ann"))
		bubble.Pass(2 * time.Minute)
		if !isTaken(t, node) {
			t.Errorf("got %s", s)
		}
	})
}
