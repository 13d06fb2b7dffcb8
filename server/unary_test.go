package server_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/iotest"

	"connectrpc.com/connect"
	"github.com/VictoriaMetrics/metrics"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

const unaryLimit = 2048

// echoHandler returns a handler whose methods reply with their requests. The grain "poor" refuses them.
func echoHandler() http.Handler {
	noFunds := failure.Refusal("NO_FUNDS").Refuse("too low")
	return server.NewHandler(server.Config{
		Kinds: []string{"Account"}, MaxMessageBytes: unaryLimit, Logger: slog.New(slog.DiscardHandler), Metrics: metrics.NewSet(),
		Backend: &fake{answer: func(_ context.Context, op *handles.Operation) error {
			if op.Key == "poor" {
				return noFunds
			}
			op.Reply.(*quernv1.GrainReply).Reply = op.Request.(*quernv1.GrainCommand).GetRequest()
			return nil
		}},
	})
}

func unaryRequest(ctx context.Context, key, body string, headers ...string) *http.Request {
	r := httptest.NewRequestWithContext(ctx, http.MethodPost, "/Account/Add?key="+key, strings.NewReader(body))
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	return r
}

// TestUnaryCallsBehaveLikeConnect compares the responses with those of an echo that the Connect library serves.
func TestUnaryCallsBehaveLikeConnect(t *testing.T) {
	t.Parallel()
	ours := echoHandler()
	library := connect.NewUnaryHandlerSimple("/Account/Add", func(_ context.Context, in *wrapperspb.StringValue) (*wrapperspb.StringValue, error) {
		return in, nil
	}, connect.WithCompressMinBytes(1024))
	show := func(h http.Handler, r *http.Request) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		body := w.Body.Bytes()
		if unzipped, err := gzip.NewReader(w.Body); err == nil {
			body, _ = io.ReadAll(unzipped)
		}
		w.Header().Del("Quern-Reason")
		body = bytes.Replace(body, []byte(`"reason":"INVALID_FIELD","outcome":"not_done","retry":false,`), nil, 1)
		return fmt.Sprintf("%d %v %q", w.Code, w.Header(), body)
	}
	long := `"` + strings.Repeat("7", 1022) + `"`
	for name, c := range map[string]struct {
		body    string
		headers []string
		change  func(*http.Request)
	}{
		"protobuf":         {body: "\n\x01a", headers: []string{"Content-Type", "application/proto", "Connect-Protocol-Version", "1"}},
		"charset":          {body: long, headers: []string{"Content-Type", "Application/JSON;charset=UTF-8"}},
		"short reply":      {body: `"a"`, headers: []string{"Accept-Encoding", "gzip"}},
		"long reply":       {body: long, headers: []string{"Accept-Encoding", "br, gzip"}},
		"declines gzip":    {body: long, headers: []string{"Accept-Encoding", "gzip;q=0"}},
		"sends gzip":       {body: gzipText(long), headers: []string{"Content-Encoding", "gzip"}},
		"no gzip":          {body: long, headers: []string{"Content-Encoding", "gzip"}},
		"cut gzip":         {body: gzipText(long)[:15], headers: []string{"Content-Encoding", "gzip"}},
		"unknown encoding": {body: long, headers: []string{"Content-Encoding", "br"}},
		"unknown version":  {body: long, headers: []string{"Connect-Protocol-Version", "2"}},
		"timeout":          {body: long, headers: []string{"Connect-Timeout-Ms", "3600000"}},
		"no time left":     {body: long, headers: []string{"Connect-Timeout-Ms", "0"}},
		"invalid timeout":  {body: long, headers: []string{"Connect-Timeout-Ms", "soon"}},
		"limited body":     {body: long, change: func(r *http.Request) { r.Body = http.MaxBytesReader(nil, r.Body, 1) }},
		"cut body":         {body: long, change: func(r *http.Request) { r.Body = io.NopCloser(iotest.ErrReader(io.ErrUnexpectedEOF)) }},
		"slow body":        {body: long, change: func(r *http.Request) { r.Body = io.NopCloser(iotest.ErrReader(os.ErrDeadlineExceeded)) }},
	} {
		request := func() *http.Request {
			r := unaryRequest(t.Context(), "a", c.body, c.headers...)
			if c.change != nil {
				c.change(r)
			}
			return r
		}
		if got, want := show(ours, request()), show(library, request()); got != want {
			t.Errorf("%s: got\n%s\nwant\n%s", name, got, want)
		}
	}
}

func gzipText(text string) string {
	var zipped strings.Builder
	zipper := gzip.NewWriter(&zipped)
	fmt.Fprint(zipper, text)
	_ = zipper.Close()
	return zipped.String()
}

func TestUnaryRequestsAreReadWhole(t *testing.T) {
	t.Parallel()
	gone := unaryRequest(t.Context(), "a", "1", "Content-Type", "Application/JSON")
	gone.Body = http.NoBody
	for want, r := range map[string]*http.Request{
		"a middleware has read the body": gone,
		`"reason":"LIMIT"`:               unaryRequest(t.Context(), "a", gzipText(strings.Repeat(" ", unaryLimit+1)), "Content-Encoding", "gzip"),
	} {
		w := httptest.NewRecorder()
		echoHandler().ServeHTTP(w, r)
		if w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), want) {
			t.Errorf("got %d %s, want status 400 and %s", w.Code, w.Body, want)
		}
	}
}

func TestUnaryCallsAllocateAlike(t *testing.T) {
	handler := echoHandler()
	count := func(key string, headers ...string) float64 {
		return testing.AllocsPerRun(200, func() { handler.ServeHTTP(httptest.NewRecorder(), unaryRequest(t.Context(), key, "1", headers...)) })
	}
	success := count("a")
	if got := count("a", "Content-Type", "application/proto"); got > success+2 {
		t.Errorf("a call in protobuf takes %v allocations, and one in JSON %v", got, success)
	}
	if got := count("poor"); got > success+15 { // for its headers and its details
		t.Errorf("a refusal takes %v allocations, and a success %v", got, success)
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
