package server_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"connectrpc.com/connect"
	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

const plainLimit = 2048

// plainCall is a call in JSON, and what the backend does with it.
type plainCall struct {
	request *http.Request
	reply   string
	err     error
	cancel  context.CancelFunc
	ends    bool // the request's context ends while the call runs

	seen     strings.Builder // by the backend, and then by the client
	bypassed bool            // the call has run without Connect
}

func (c *plainCall) setBody(text string) {
	c.request.Body = io.NopCloser(strings.NewReader(text))
	c.request.ContentLength = int64(len(text))
}

// plainVariations returns the ways in which a call can differ from the usual one.
func plainVariations() map[string]func(*plainCall) {
	body := func(text string) func(*plainCall) { return func(c *plainCall) { c.setBody(text) } }
	header := func(name, value string) func(*plainCall) {
		return func(c *plainCall) { c.request.Header.Set(name, value) }
	}
	reply := func(size int) func(*plainCall) { return func(c *plainCall) { c.reply = strings.Repeat("7", size) } }
	fails := func(err error) func(*plainCall) { return func(c *plainCall) { c.err = err } }
	var zipped bytes.Buffer
	zipper := gzip.NewWriter(&zipped)
	fmt.Fprint(zipper, "2")
	_ = zipper.Close()

	return map[string]func(*plainCall){
		"no body":        body(""),
		"white space":    body(" 1\n"),
		"UTF-8 mark":     body("\xef\xbb\xbf1"),
		"only a mark":    body("\xef\xbb\xbf"),
		"UTF-16":         body("\xff\xfe1\x00"),
		"invalid text":   body("\"\xff\""),
		"too large":      body(strings.Repeat("1", plainLimit+1)),
		"zipped body":    body(zipped.String()),
		"unknown length": func(c *plainCall) { c.request.ContentLength = -1 },
		"body gone":      func(c *plainCall) { c.request.Body = http.NoBody },
		"body replaced":  func(c *plainCall) { c.request.Body = io.NopCloser(strings.NewReader("12345")) },
		"body limited":   func(c *plainCall) { c.request.Body = http.MaxBytesReader(nil, c.request.Body, 1) },
		"body cut": func(c *plainCall) {
			c.request.Body = io.NopCloser(io.MultiReader(c.request.Body, iotest.ErrReader(io.ErrUnexpectedEOF)))
		},

		"sends gzip":      header("Content-Encoding", "gzip"),
		"accepts gzip":    header("Accept-Encoding", "br, gzip"),
		"declines gzip":   header("Accept-Encoding", "gzip;q=0"),
		"charset":         header("Content-Type", "application/json; charset=utf-8"),
		"form":            header("Content-Type", "text/plain"),
		"timeout":         header("Connect-Timeout-Ms", "3600000"),
		"invalid timeout": header("Connect-Timeout-Ms", "soon"),
		"invalid version": header("Connect-Protocol-Version", "2"),
		"idempotency key": header("Idempotency-Key", "once"),
		"second key":      header("Quern-Key", "b"),

		"empty reply":    reply(0),
		"short reply":    reply(1023),
		"long reply":     reply(1024),
		"refusal":        fails(failure.Refusal("NO_FUNDS").Refuse("too low")),
		"overload":       fails(failure.New(failure.Overloaded, "full").After(time.Second)),
		"no login":       fails(failure.New(failure.Unauthenticated, "log in")),
		"internal error": fails(errors.New("secret")),
		"ended before":   func(c *plainCall) { c.cancel() },
		"ends meanwhile": func(c *plainCall) { c.ends = true },
	}
}

// plainCaller returns a function that makes the usual call after some changes.
func plainCaller(t *testing.T, closed bool) func(changes ...func(*plainCall)) *plainCall {
	t.Helper()
	var c *plainCall
	handler := server.NewHandler(server.Config{
		Kinds: []string{"Account"}, Closed: closed, MaxMessageBytes: plainLimit, Memory: server.NewMemory(clientMemory),
		Logger: slog.New(slog.DiscardHandler), Metrics: metrics.NewSet(), IgnoresConnect: true,
		Backend: &fake{answer: func(_ context.Context, op *handles.Operation) error {
			fmt.Fprintln(&c.seen, op.Request)
			op.Origin = origin
			op.Reply.(*quernv1.GrainReply).Reply = []byte(c.reply)
			return c.err
		}},
		Intercept: func(ctx context.Context, _ server.Target, next func(context.Context) error) error {
			_, inConnect := connect.CallInfoForHandlerContext(ctx)
			c.bypassed = !inConnect
			_, hasDeadline := ctx.Deadline()
			fmt.Fprintln(&c.seen, "deadline:", hasDeadline)
			if c.ends {
				defer c.cancel()
			}
			return next(ctx)
		},
	})
	return func(changes ...func(*plainCall)) *plainCall {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		c = &plainCall{request: httptest.NewRequestWithContext(ctx, http.MethodPost, "/Account/Add?key=a", nil), reply: "7", cancel: cancel}
		c.request.Header.Set("Content-Type", "application/json")
		c.setBody("10")
		for _, change := range changes {
			change(c)
		}
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, c.request)
		fmt.Fprintf(&c.seen, "%d %v %q", w.Code, w.Header(), detailValue.ReplaceAll(w.Body.Bytes(), nil))
		return c
	}
}

// detailValue matches the binary form of an error's detail, whose map has no fixed order. The member "debug" repeats it.
var detailValue = regexp.MustCompile(`"value":"[^"]*"`)

// TestPlainCallsBehaveLikeConnect makes each call with and without Connect, for every pair of variations.
func TestPlainCallsBehaveLikeConnect(t *testing.T) {
	t.Parallel()
	// Connect ignores an empty header, and a header's second value.
	throughConnect := func(c *plainCall) {
		c.request.Header.Add("Connect-Timeout-Ms", "")
		c.request.Header.Add("Connect-Protocol-Version", "")
	}
	variations := plainVariations()
	for _, closed := range []bool{false, true} {
		call := plainCaller(t, closed)
		if !call(variations["accepts gzip"]).bypassed || call(throughConnect).bypassed {
			t.Fatal("the calls do not take the two paths")
		}
		for firstName, first := range variations {
			for secondName, second := range variations {
				got := call(first, second).seen.String()
				want := call(first, second, throughConnect).seen.String()
				if got != want {
					t.Fatalf("%s, %s, closed=%t: got\n%s\nwant\n%s", firstName, secondName, closed, got, want)
				}
			}
		}
	}
}

func TestInterceptorReachesHeadersThroughConnect(t *testing.T) {
	t.Parallel()
	handler := server.NewHandler(server.Config{
		Kinds: []string{"Account"}, Logger: slog.New(slog.DiscardHandler), Metrics: metrics.NewSet(),
		Backend: &fake{answer: func(context.Context, *handles.Operation) error { return nil }},
		Intercept: func(ctx context.Context, _ server.Target, next func(context.Context) error) error {
			if info, ok := connect.CallInfoForHandlerContext(ctx); ok {
				info.ResponseHeader().Set("Set-Cookie", info.RequestHeader().Get("Cookie"))
			}
			return next(ctx)
		},
	})
	r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/Account/Add?key=a", strings.NewReader("10"))
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Cookie", "session=1")
	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	if got := w.Header().Get("Set-Cookie"); w.Code != http.StatusOK || got != "session=1" {
		t.Errorf("got status %d and cookie %q, want 200 and the request's cookie", w.Code, got)
	}
}
