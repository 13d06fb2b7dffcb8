package web

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

func endStreams(t *testing.T, node *quern.Node, user string) {
	t.Helper()
	if err := node.EndStreams(t.Context(), user); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

func TestEndStreams(t *testing.T) {
	t.Parallel()
	inEachProtocol(t, func(t *testing.T, p protocol) {
		kind := boards()
		node := openNode(t, kind, func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
			if call.Caller.User == "" {
				ctx = grains.WithUser(ctx, "ann")
			}
			return next(ctx)
		})
		var anns, bobs []*stream
		for _, h := range []http.Handler{openToAll(node), node.Handler(kind)} {
			anns = append(anns, serveStream(h, p.request(t, "ann")), serveStream(h, p.request(t, "")))
			bobs = append(bobs, serveStream(h, p.request(t, "bob")))
		}
		endStreams(t, node, "ann")
		for i, s := range anns {
			if !s.ended.Load() {
				t.Errorf("stream %d of the user goes on", i)
			}
		}

		late := serveStream(openToAll(node), p.request(t, "ann")) // its login may have been checked before the end
		bubble.Pass(2 * time.Second)
		if !late.ended.Load() {
			t.Error("a stream that was in its login goes on")
		}
		again := serveStream(openToAll(node), p.request(t, "ann"))
		bubble.Pass(30 * time.Second)
		for i, s := range append(bobs, again) {
			if s.ended.Load() {
				t.Errorf("stream %d, of another user or a new login, has ended: %q", i, s)
			}
		}
		if err := node.EndStreams(t.Context(), ""); !errors.Is(err, failure.InvalidField) {
			t.Errorf("an empty user: got %v", err)
		}
	})
}

func TestEndStreamsDuringAnInterceptor(t *testing.T) {
	t.Parallel()
	inEachProtocol(t, func(t *testing.T, p protocol) {
		checked := make(chan struct{})
		node := openNode(t, boards(), func(ctx context.Context, _ grains.Call, next func(context.Context) error) error {
			<-checked
			return next(grains.WithUser(ctx, "ann"))
		})
		s := serveStream(openToAll(node), p.request(t, ""))
		bubble.Pass(time.Second)
		endStreams(t, node, "ann")
		bubble.Pass(10 * time.Second)
		close(checked)
		synctest.Wait()
		if !s.ended.Load() {
			t.Errorf("the stream goes on: %q", s)
		}
	})
}

func TestTrustOrigins(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		mux := http.NewServeMux()
		mux.Handle("/", openToAll(openNode(t, boards())))
		mux.Handle("/own", quern.JSON(func(http.ResponseWriter, *http.Request, none) (int, error) { return 0, nil }))
		site, err := quern.TrustOrigins(mux, "https://App.example/")
		if err != nil {
			t.Fatal(err)
		}
		for _, path := range []string{"/Board/Total?key=ann", "/own"} {
			for origin, trusted := range map[string]bool{"https://app.example": true, "http://app.example": false, "null": false} {
				for _, method := range []string{http.MethodOptions, http.MethodPost} {
					r := protocol{method, path, "application/json", "{}"}.request(t, "ann")
					r.Header.Set("Cookie", "session=1")
					r.Header.Set("Origin", origin)
					r.Header.Set("Sec-Fetch-Site", "cross-site")
					r.Header.Set("Access-Control-Request-Method", http.MethodPost)
					s := serveStream(site, r)
					approved := s.header.Get("Access-Control-Allow-Origin") == origin && s.header.Get("Access-Control-Allow-Credentials") == "true"
					served := s.String() == "0"
					if approved != trusted || served != (trusted && method == http.MethodPost) {
						t.Errorf("%s %s from %s: got %v %q", method, path, origin, s.header, s)
					}
				}
			}
		}
		if _, err := quern.TrustOrigins(mux, "https://*.example"); err == nil {
			t.Error("a wildcard was accepted")
		}
	})
}
