package server_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/server"
)

// This is the time allowed for a request to arrive.
const arrival = time.Minute

// pipes is an in-memory network whose connections use the clock of a synctest bubble. It
// implements net.Listener.
type pipes struct {
	conns chan net.Conn
	ctx   context.Context
	close context.CancelFunc
}

func (p *pipes) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.ctx.Done():
		return nil, net.ErrClosed
	}
}

func (p *pipes) Close() error {
	p.close()
	return nil
}

func (*pipes) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)} }

func (p *pipes) dial(context.Context, string, string) (net.Conn, error) {
	near, far := net.Pipe()
	select {
	case p.conns <- far:
		return near, nil
	case <-p.ctx.Done():
		return nil, net.ErrClosed
	}
}

// servePipes serves HTTP in a bubble until the test ends.
func servePipes(t *testing.T, b server.Backend) *pipes {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	p := &pipes{make(chan net.Conn), ctx, cancel}
	h := server.New(server.Config{
		Backend: b, ReadTimeout: arrival, HandshakeTimeout: -1, KeepAlive: -1, Logger: slog.New(slog.DiscardHandler), Metrics: metrics.NewSet(),
	}).HTTP()
	go func() { _ = h.Serve(p) }()
	t.Cleanup(func() { _ = h.Close() })
	return p
}

// overPipes runs a test in a bubble, over HTTP/1.1 and over HTTP/2.
func overPipes(t *testing.T, b func() *fake, test func(t *testing.T, b *fake, post func(path, kind, body string) (status int, answer io.Reader))) {
	t.Helper()
	for _, name := range []string{"HTTP/1.1", "HTTP/2"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := b()
				to := &http.Transport{DialContext: servePipes(t, b).dial, Protocols: new(http.Protocols)}
				to.Protocols.SetHTTP1(name == "HTTP/1.1")
				to.Protocols.SetUnencryptedHTTP2(name == "HTTP/2")
				t.Cleanup(to.CloseIdleConnections)
				test(t, b, func(path, kind, body string) (int, io.Reader) {
					r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://localhost"+path, strings.NewReader(body))
					if err != nil {
						t.Fatal(err)
					}
					r.Header.Set("Content-Type", kind)
					answer, err := (&http.Client{Transport: to}).Do(r)
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { _ = answer.Body.Close() })
					return answer.StatusCode, answer.Body
				})
			})
		})
	}
}

// TestCallOutlastsTheArrival checks that the read timeout limits only the arrival of a request,
// and not the duration of the call.
func TestCallOutlastsTheArrival(t *testing.T) {
	t.Parallel()
	slow := func(ctx context.Context, _ *handles.Operation) error {
		timer := time.NewTimer(10 * arrival)
		defer timer.Stop()
		select {
		case <-timer.C:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	overPipes(t, func() *fake { return &fake{answer: slow} }, func(t *testing.T, _ *fake, post func(path, kind, body string) (status int, answer io.Reader)) {
		t.Helper()
		for path, body := range map[string]string{
			addPath: `{"key":"k"}`, "/quern.v1.LockService/Acquire": `{"key":"k","owner":"o","ttl":"1s","wait":"3600s"}`,
		} {
			if status, _ := post(path, "application/json", body); status != http.StatusOK {
				t.Errorf("%s: status %d", path, status)
			}
		}
	})
}

// TestWatchOutlastsTheArrival checks that the read timeout does not limit the duration of a watch,
// in any protocol.
func TestWatchOutlastsTheArrival(t *testing.T) {
	t.Parallel()
	for kind, body := range map[string]string{
		"application/json":           `{"key":"k"}`,
		"application/connect+json":   "\x00\x00\x00\x00\x0b" + `{"key":"k"}`,
		"application/grpc-web+proto": "\x00\x00\x00\x00\x03\n\x01k",
	} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			overPipes(t, newWatched, func(t *testing.T, b *fake, post func(path, kind, body string) (status int, answer io.Reader)) {
				t.Helper()
				_, answer := post("/quern.v1.CounterService/Watch", kind, body)
				events := bufio.NewReader(answer)
				for n := range uint64(3) {
					if _, err := events.ReadByte(); err != nil {
						t.Fatalf("event %d: %v", n, err)
					}
					_, _ = events.Discard(events.Buffered())
					time.Sleep(10 * arrival)
					b.events <- counterEvent(n+2, 7)
				}
			})
		})
	}
}

// TestWatchWhoseRequestDoesNotArrive checks that the read timeout applies to the request of a
// watch in every protocol. If a request is rejected or decoded before it has fully arrived, the
// timeout must still apply to the request's remaining bytes.
func TestWatchWhoseRequestDoesNotArrive(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ kind, framing, sent string }{
		{"application/json", "Content-Length: 100", "{"},
		{"application/json", "Content-Length: 100", `{"key":"k"}`},
		{"application/json", "Transfer-Encoding: chunked", "1\r\n{\r\n"},
		{"application/connect+json", "Content-Length: 100", "{"},
		{"application/connect+json", "Content-Length: 100", "\x00\x00\x00\x00\x0b" + `{"key":"k"}`},
		{"application/connect+proto", "Content-Length: 100", "\x01\xff"},
		{"application/grpc-web+proto", "Content-Length: 100", "\x00\x00\x00\x00\x03\n\x01k"},
		{"application/grpc-web+proto", "Content-Length: 100", "\x00\x00\x00\x00\x03\n\x01k\x80\x00\x00\x00\x00"},
		{"text/plain", "Content-Length: 100", "{"},
	} {
		t.Run(fmt.Sprintf("%s %q", tt.kind, tt.sent), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c, err := servePipes(t, newWatched()).dial(t.Context(), "", "")
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				began := time.Now()
				_, err = fmt.Fprintf(c, "POST /quern.v1.CounterService/Watch HTTP/1.1\r\nHost: localhost\r\nContent-Type: %s\r\n%s\r\n\r\n%s", tt.kind, tt.framing, tt.sent)
				if err != nil {
					t.Fatal(err)
				}
				got, err := io.ReadAll(c) // returns when the node closes the connection
				if took := time.Since(began); err != nil || took > arrival+time.Second {
					t.Errorf("%q, then %v after %v", got, err, took)
				}
			})
		})
	}
}
