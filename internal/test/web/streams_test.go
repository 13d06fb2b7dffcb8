package web

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// openNode opens a node in a synctest bubble.
func openNode(t *testing.T, kind *grains.Kind, interceptors ...grains.Interceptor) *quern.Node {
	t.Helper()
	cfg := quern.Config{Store: quern.StoreMemory, Shards: 1, Kinds: []*grains.Kind{kind}, Interceptors: interceptors, MaxFollowers: 4096}
	node, err := quern.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
	return node
}

// stream records a response while its handler runs.
type stream struct {
	header http.Header
	ended  atomic.Bool

	mu   sync.Mutex
	body strings.Builder // guarded by mu
}

func (s *stream) Header() http.Header { return s.header }
func (*stream) WriteHeader(int)       {}
func (*stream) Flush()                {}

func (s *stream) Write(p []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.body.Write(p)
}

func (s *stream) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.body.String()
}

func serveStream(h http.Handler, r *http.Request) *stream {
	s := &stream{header: make(http.Header)}
	go func() {
		h.ServeHTTP(s, r)
		s.ended.Store(true)
	}()
	synctest.Wait()
	return s
}

// protocol is one way to ask for a stream of the board "ann".
type protocol struct{ method, path, mediaType, body string }

func enveloped(body string) string {
	return string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body)))) + body
}

const (
	watchBody  = `{"kind":"Board","method":"Total","key":"ann","encoding":"ENCODING_JSON"}`
	followBody = `{"kind":"Board","feed":"clicks","key":"ann"}`
)

var protocols = map[string]protocol{
	"views":          {"POST", "/views", "application/json", `{"views":[{"path":"/Board/Total?key=ann"},{"path":"/Board/clicks?key=ann"}]}`},
	"watch events":   {"GET", "/Board/Total?key=ann", "", ""},
	"feed events":    {"GET", "/Board/clicks?key=ann", "", ""},
	"watch lines":    {"POST", "/quern.v1.GrainService/Watch", "application/json", watchBody},
	"feed lines":     {"POST", "/quern.v1.GrainService/Follow", "application/json", followBody},
	"watch Connect":  {"POST", "/quern.v1.GrainService/Watch", "application/connect+json", enveloped(watchBody)},
	"feed gRPC-Web ": {"POST", "/quern.v1.GrainService/Follow", "application/grpc-web+json", enveloped(followBody)},
}

func (p protocol) request(t *testing.T, user string) *http.Request {
	t.Helper()
	r := httptest.NewRequestWithContext(grains.WithUser(t.Context(), user), p.method, p.path, strings.NewReader(p.body))
	r.Header.Set("Content-Type", p.mediaType)
	return r
}

func inEachProtocol(t *testing.T, test func(t *testing.T, p protocol)) {
	t.Helper()
	for name, p := range protocols {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, p) }) })
	}
}

func openToAll(node *quern.Node) http.Handler {
	return node.Web(total.Allow(grains.Anyone), clicks.Allow(grains.Anyone))
}

func TestNoLoginLastsAMinute(t *testing.T) {
	t.Parallel()
	inEachProtocol(t, func(t *testing.T, p protocol) {
		kind := boards()
		node := openNode(t, kind)
		withCookie := p.request(t, "")
		withCookie.Header.Set("Cookie", "session=1")
		streams := map[string]*stream{
			"Web with a user":       serveStream(openToAll(node), p.request(t, "ann")),
			"Web without a user":    serveStream(openToAll(node), p.request(t, "")),
			"Handler with a user":   serveStream(node.Handler(kind), p.request(t, "ann")),
			"Handler with a cookie": serveStream(node.Handler(kind), withCookie),
		}
		bubble.Pass(30 * time.Second)
		for name, s := range streams {
			if s.ended.Load() {
				t.Errorf("%s has ended early: %q", name, s)
			}
		}
		bubble.Pass(29 * time.Second)
		for name, s := range streams {
			if !s.ended.Load() {
				t.Errorf("%s has not ended", name)
			} else if p.path != "/views" && !strings.Contains(s.String(), "connect again") {
				t.Errorf("%s does not tell its client to resume: %q", name, s)
			}
		}
	})
}

func TestInterceptorsDecideAgain(t *testing.T) {
	t.Parallel()
	for _, change := range []string{"refuses", "hangs", "names another user"} {
		inEachProtocol(t, func(t *testing.T, p protocol) {
			var changed atomic.Bool
			var running atomic.Int32
			kind := boards()
			node := openNode(t, kind, func(ctx context.Context, _ grains.Call, next func(context.Context) error) error {
				defer running.Add(-1)
				if n := running.Add(1); n > 2 { // a request has up to two views
					t.Errorf("%d interceptions overlap", n)
				}
				switch {
				case !changed.Load():
					return next(grains.WithUser(ctx, "ann"))
				case change == "refuses":
					return errors.New("the token is revoked")
				case change == "hangs":
					<-ctx.Done()
					return ctx.Err()
				default:
					return next(grains.WithUser(ctx, "bob"))
				}
			})
			s := serveStream(node.Handler(kind), p.request(t, ""))
			gets := func() bool {
				before := s.String()
				if _, err := add.Call(t.Context(), node, "ann", click{1}); err != nil {
					t.Fatal(err)
				}
				synctest.Wait()
				return s.String() != before
			}
			bubble.Pass(5 * time.Minute)
			if !gets() {
				t.Fatalf("a stream that its interceptor admits has stopped: %q", s)
			}
			changed.Store(true)
			bubble.Pass(time.Minute)
			if gets() {
				t.Errorf("the stream goes on a minute after the interceptor %s", change)
			}
		})
	}
}

func TestViewsHaveAPulseOnRequest(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		api := openToAll(openNode(t, boards()))
		asking := protocols["views"].request(t, "")
		asking.Header.Set("Accept", "text/event-stream; pulse=1")
		with := serveStream(api, asking)
		without := serveStream(api, protocols["views"].request(t, ""))
		bubble.Pass(2 * time.Second)
		if !strings.HasSuffix(with.String(), "\n\n: pulse 1000\n\n: pulse 2000\n\n") || strings.Contains(without.String(), "pulse") {
			t.Errorf("got %q on request, and otherwise %q", with, without)
		}
	})
}

func TestVisitorsBehindACDN(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		api := openToAll(openNode(t, boards()))
		admitted := func(address, visitor string) bool {
			const view = `{"path":"/Board/Total?key=ann"}`
			r := protocol{"POST", "/views", "application/json", `{"views":[` + strings.Repeat(view+",", 255) + view + `]}`}.request(t, "")
			r.RemoteAddr = address + ":443"
			r.Header.Set("X-Forwarded-For", visitor)
			return !strings.Contains(serveStream(api, r).String(), "TOO_MANY_FOLLOWERS")
		}
		for i := range 5 {
			if got := admitted("203.0.113.1", "198.51.100.1"); got != (i < 4) {
				t.Errorf("request %d of a greedy visitor: admitted is %t", i+1, got)
			}
		}
		// The names may be forged, so they get half of the node's 4,096 places, and the address another 1,024.
		for i := range 9 {
			if got := admitted("203.0.113.1", fmt.Sprint("192.0.2.", i)); got != (i < 8) {
				t.Errorf("visitor %d: admitted is %t", i+1, got)
			}
		}
		if !admitted("203.0.113.2", "") {
			t.Error("another address was refused")
		}
	})
}

func TestABareRefusalHasAMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		refuse := func(*board, *grains.View, none) (int, error) { return 0, tooMany }
		api := openNode(t, grains.New("Board", grains.OnRead(total, refuse))).Web(total.Allow(grains.Anyone))
		for _, p := range []protocol{
			protocols["watch events"], protocols["watch lines"], protocols["watch Connect"],
			{"POST", "/views", "application/json", `{"views":[{"path":"/Board/Total?key=ann"}]}`},
			{"POST", "/Board/Total?key=ann", "application/json", "{}"},
		} {
			if got := serveStream(api, p.request(t, "")).String(); !strings.Contains(got, `"message":"TOO_MANY"`) {
				t.Errorf("%s %s: got %q", p.path, p.mediaType, got)
			}
		}
	})
}

// slowBody is a request's body that arrives once the channel is closed.
type slowBody struct {
	io.Reader

	arrives chan struct{}
}

func (b slowBody) Read(p []byte) (int, error) {
	<-b.arrives
	return b.Reader.Read(p)
}

func TestASlowRequestDoesNotProlongItsLogin(t *testing.T) {
	t.Parallel()
	inEachProtocol(t, func(t *testing.T, p protocol) {
		r := p.request(t, "ann")
		body := slowBody{r.Body, make(chan struct{})}
		r.Body = io.NopCloser(body)
		s := serveStream(openToAll(openNode(t, boards())), r)
		bubble.Pass(time.Minute)
		close(body.arrives)
		synctest.Wait()
		if !s.ended.Load() {
			t.Errorf("the stream has begun a minute after its login: %q", s)
		}
	})
}
