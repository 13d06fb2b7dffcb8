package server_test

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// The tests in this file use a fake backend. The tests in internal/test/e2e use real grains.

const watchPath = "/Board/Top?key=k&request=10"

// replying returns a backend whose polls return the given replies. Any further poll waits.
func replying(replies ...string) *fake {
	b := &fake{}
	b.answer = func(ctx context.Context, op *handles.Operation) error {
		n := op.Request.(*quernv1.GrainServicePollRequest).GetVersion()
		if n >= uint64(len(replies)) {
			<-ctx.Done()
			return ctx.Err()
		}
		out := op.Reply.(*quernv1.GrainServicePollResponse)
		out.Version = n + 1
		if replies[n] != "" {
			out.Reply, out.Digest = []byte(replies[n]), []byte("new")
		}
		op.Origin = origin
		return nil
	}
	return b
}

// waitLong makes the server wait for a silent backend for as long as a test can take.
func waitLong(c *server.Config) { c.Heartbeat = time.Hour }

func getEvents(t *testing.T, s *server.Server, path string, headers ...string) response {
	t.Helper()
	return do(t, s, http.MethodGet, path, nil, append(headers, "Accept", "text/event-stream")...)
}

// openEvents starts a stream, and returns once its headers have arrived.
func openEvents(t *testing.T, s *server.Server, path string) *bufio.Reader {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+s.HTTPAddr()+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Accept", "text/event-stream")
	resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(r)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = resp.Body.Close() })
	if h := resp.Header; resp.StatusCode != http.StatusOK || h.Get("Content-Type") != "text/event-stream" ||
		h.Get("Cache-Control") != "no-store" || h.Get("Quern-Node") != origin.Node {
		t.Fatalf("got %d %v", resp.StatusCode, h)
	}
	return bufio.NewReader(resp.Body)
}

// expect reads as many lines as the given pattern has, and matches them against the pattern.
func expect(t *testing.T, from *bufio.Reader, want string) {
	t.Helper()
	got := ""
	for range strings.Count(want, "\n") {
		line, _ := from.ReadString('\n')
		got += line
	}
	if !regexp.MustCompile("^" + want + "$").MatchString(got) {
		t.Fatalf("got\n%s\nwant\n%s", got, want)
	}
}

func TestValuesCannotForgeEvents(t *testing.T) {
	t.Parallel()
	s := start(t, replying("{\r\n\n\"a\":\r\"\\n\\ndata: 1\"}\n\n", "", "1\n\nid: 9\ndata: 2"), waitLong)
	expect(t, openEvents(t, s, watchPath), `retry: \d+
data: {"a":"\\n\\ndata: 1"}

: heartbeat

event: failure
id: end
data: {"reason":"INTERNAL",.*"retry":false}

`)
}

func TestIDsCannotForgeEvents(t *testing.T) {
	t.Parallel()
	s := start(t, replying("1", ""), waitLong)
	expect(t, openEvents(t, s, watchPath+"&lastEventId=1%0Adata:2"), "retry: \\d+\ndata: 1\n\n: heartbeat\nid: .*\n\n")
}

func TestStopEndsEvents(t *testing.T) {
	t.Parallel()
	s := start(t, replying("1"), waitLong)
	events := openEvents(t, s, watchPath)
	expect(t, events, "retry: \\d+\ndata: 1\n\n")
	stop(t, s)
	expect(t, events, "event: failure\ndata: {\"reason\":\"STOPPING\",.*\"retry\":true}\n\n")
	if _, err := events.ReadByte(); !errors.Is(err, io.EOF) {
		t.Errorf("got %v after the last event, want the end of the response", err)
	}
}

// TestTemporaryFailuresKeepTheCursor checks that a temporary failure at the start is not reported
// as an error status, because a browser would then not reconnect.
func TestTemporaryFailuresKeepTheCursor(t *testing.T) {
	t.Parallel()
	full := start(t, replying("1"), waitLong, func(c *server.Config) { c.MaxWatches = 1 })
	openEvents(t, full, watchPath)
	silent := start(t, replying(), func(c *server.Config) { c.Heartbeat = time.Millisecond })
	stopping := start(t, &fake{answer: func(context.Context, *handles.Operation) error { return failure.New(failure.Stopping, "stopping") }})
	for reason, s := range map[string]*server.Server{"OVERLOADED": full, "UNREACHABLE": silent, "STOPPING": stopping} {
		r := getEvents(t, s, "/Room/lines?key=k", "Last-Event-ID", "17")
		if r.code != http.StatusOK || r.header.Get("Quern-Reason") != reason || r.header.Get("Content-Type") != "text/event-stream" {
			t.Errorf("%s: got %d %v", reason, r.code, r.header)
		}
		expect(t, bufio.NewReader(strings.NewReader(r.body)), "retry: \\d+\nevent: failure\nid: 17\ndata: {\"reason\":\""+reason+"\",.*\"retry\":true}\n\n")
	}
}

func TestWrongRequestsForEvents(t *testing.T) {
	t.Parallel()
	b := replying()
	s := start(t, b)
	for _, test := range []struct{ query, lastID, reason, message string }{
		{"", "", "INVALID_KEY", "missing grain key"},
		{"key=a&key=b", "", "INVALID_KEY", `\"b\"`},
		{"key=50%", "", "INVALID_FIELD", "malformed"},
		{"key=k&afer=1", "", "INVALID_FIELD", `\"afer\"`},
		{"key=k&access_token=secret", "", "INVALID_FIELD", "Authorization header"},
		{"key=k&after=1&after=2", "", "INVALID_FIELD", "2 times"},
		{"key=k&after=1&request=2", "", "INVALID_FIELD", "both"},
		{"key=k&after=-1", "", "INVALID_CURSOR", `\"-1\"`},
		{"key=k&after=", "", "INVALID_CURSOR", "after"},
		{"key=k&after=18446744073709551616", "", "INVALID_CURSOR", "18446744073709551616"},
		{"key=k&after=1", "x", "INVALID_CURSOR", "Last-Event-ID"},
	} {
		r := getEvents(t, s, "/Room/lines?"+test.query, "Last-Event-ID", test.lastID)
		if r.code != http.StatusBadRequest || r.header.Get("Quern-Reason") != test.reason || !strings.Contains(r.body, test.message) || strings.Contains(r.body, "secret") {
			t.Errorf("%s: got %d %s %s", test.query, r.code, r.header.Get("Quern-Reason"), r.body)
		}
	}
	if r := do(t, s, http.MethodGet, "/Room/lines?key=k", nil); r.code != http.StatusMethodNotAllowed || !strings.Contains(r.body, "text/event-stream") {
		t.Errorf("without an Accept header: got %d %s", r.code, r.body)
	}
	if n := b.calls.Load(); n != 0 {
		t.Errorf("the backend saw %d calls", n)
	}
}

// TestUnreadEvents checks that the server stops polling for a client that does not read, and then
// disconnects that client.
func TestUnreadEvents(t *testing.T) {
	t.Parallel()
	const replies = 256 // 64 MiB in total, which is far more than the buffers of a connection hold
	large := make([]string, replies)
	large[0] = `"` + strings.Repeat("x", 256<<10) + `"`
	for i := range large {
		large[i] = large[0]
	}
	b, left := replying(large...), make(chan struct{})
	answer := b.answer
	b.answer = func(ctx context.Context, op *handles.Operation) error {
		if b.calls.Load() == 1 {
			context.AfterFunc(ctx, func() { close(left) })
		}
		if b.calls.Load() > replies {
			return failure.New(failure.Internal, "all replies were taken")
		}
		return answer(ctx, op)
	}
	s := start(t, b, func(c *server.Config) { c.WriteTimeout = 50 * time.Millisecond })
	if _, err := io.WriteString(stranger(t, s.HTTPAddr()), "GET "+watchPath+" HTTP/1.1\r\nHost: localhost\r\nAccept: text/event-stream\r\n\r\n"); err != nil {
		t.Fatal(err)
	}
	<-left
	if n := b.calls.Load(); n > replies/2 {
		t.Errorf("the server took %d replies for a client that read none", n)
	}
}

// TestEventsAndRebinding covers a page that has made its own name resolve to the node. The browser
// then sends no Origin header with a GET.
func TestEventsAndRebinding(t *testing.T) {
	t.Parallel()
	b := &fake{answer: func(context.Context, *handles.Operation) error { return failure.New(failure.Stopping, "stopping") }}
	s := start(t, b, allowApp, func(c *server.Config) {
		c.Names = []string{"node.example.org"}
		c.AllowOrigins = append(c.AllowOrigins, "https://app.example.com")
		c.Bind = func(ctx context.Context, addr string) (net.Listener, error) {
			l, err := new(net.ListenConfig).Listen(ctx, "tcp", addr)
			return &public{Listener: l}, err
		}
	})
	_, port, _ := net.SplitHostPort(s.HTTPAddr())
	for headers, want := range map[string]string{
		"Host: rebound.example.com":                      "403",
		"Host: app.example.com":                          "200",
		"Host: node.example.org":                         "200",
		"Host: node.example.com\r\nOrigin: " + appOrigin: "200",
	} {
		conn := stranger(t, "127.0.0.1:"+port)
		if _, err := io.WriteString(conn, "GET "+watchPath+" HTTP/1.1\r\n"+headers+"\r\nAccept: text/event-stream\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if status, err := bufio.NewReader(conn).ReadString('\n'); !strings.Contains(status, want) {
			t.Errorf("%q: got %q, %v; want status %s", headers, status, err, want)
		}
	}
}

// public is a loopback listener that claims to listen on all addresses.
type public struct{ net.Listener }

func (p *public) Addr() net.Addr {
	return &net.TCPAddr{IP: net.IPv4zero, Port: p.Listener.Addr().(*net.TCPAddr).Port}
}
