package serving

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"testing/synctest"
	"time"
)

// hijacking returns a handler that takes over its connection, and passes it to use.
func hijacking(use func(context.Context, net.Conn)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		conn, _, err := http.NewResponseController(w).Hijack()
		if err != nil {
			panic(err)
		}
		fmt.Fprint(conn, "HTTP/1.1 101 Switching Protocols\r\n\r\n")
		use(r.Context(), conn)
	}
}

// upgrade sends a request that offers a protocol. Once the response has begun, it returns a function that reads the rest.
func upgrade(t *testing.T, w *web, protocol string) (rest func() string) {
	t.Helper()
	conn, err := net.Dial("tcp", w.addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(time.Minute))
	fmt.Fprintf(conn, "GET / HTTP/1.0\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", protocol)
	reader := bufio.NewReader(conn)
	for line := ""; line != "\r\n"; {
		if line, err = reader.ReadString('\n'); err != nil {
			t.Fatal(err)
		}
	}
	return func() string {
		text, err := io.ReadAll(reader)
		if err != nil {
			t.Error(err)
		}
		return string(text)
	}
}

func TestSocketsEndWhenTheNodeIsCutOff(t *testing.T) {
	for name, tt := range map[string]struct {
		use  func(context.Context, net.Conn)
		last string
	}{
		"the handler follows its context": {func(ctx context.Context, conn net.Conn) {
			defer conn.Close()
			<-ctx.Done()
			fmt.Fprint(conn, context.Cause(ctx))
		}, errPortClosed.Error()},
		"the handler only reads":   {use: func(_ context.Context, conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }},
		"the handler has returned": {use: func(_ context.Context, conn net.Conn) { go func() { _, _ = io.Copy(io.Discard, conn) }() }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := serveWeb(t, hijacking(tt.use), func() error { return errors.New("no majority") })
			rest := upgrade(t, w, "WebSocket")
			ctx, cancel := context.WithCancel(t.Context())
			following := make(chan struct{})
			go func() {
				defer close(following)
				w.followNode(ctx)
			}()
			if got := rest(); got != tt.last {
				t.Errorf("the client got %q, want %q", got, tt.last)
			}
			cancel()
			<-following
		})
	}
}

func TestSocketsWorkAfterThePortHasReopened(t *testing.T) {
	w := serveWeb(t, hijacking(func(ctx context.Context, conn net.Conn) {
		defer conn.Close()
		fmt.Fprint(conn, ctx.Err())
	}), nil)
	w.closePort(t.Context())
	if err := w.openPort(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := upgrade(t, w, "websocket")(); got != "<nil>" {
		t.Errorf("the context has ended with %s", got)
	}
}

func TestStopWaitsForSocketHandlers(t *testing.T) {
	stored := make(chan struct{})
	w := serveWeb(t, hijacking(func(ctx context.Context, conn net.Conn) {
		<-ctx.Done()
		conn.Close()
		<-stored
	}), nil)
	rest := upgrade(t, w, "websocket")
	w.closePort(t.Context())
	rest() // only the handler is left
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		w.leave(t.Context(), time.Second)
		if waited := time.Since(began); waited != time.Second {
			t.Errorf("the node has waited %v for a handler that has not returned", waited)
		}
	})
	close(stored)
	w.leave(t.Context(), time.Minute)
	if _, hijacked := w.conns.count(); hijacked != 0 {
		t.Error("the node would stop before the handler has returned")
	}
}

func TestOfferOfH2CDoesNotEndARequest(t *testing.T) {
	for _, accepts := range []bool{false, true} {
		left := make(chan struct{})
		routes := hijacking(func(ctx context.Context, conn net.Conn) {
			defer conn.Close()
			<-left
			fmt.Fprint(conn, ctx.Err())
		})
		if !accepts {
			routes = func(w http.ResponseWriter, r *http.Request) {
				_ = http.NewResponseController(w).Flush()
				<-left
				fmt.Fprint(w, r.Context().Err())
			}
		}
		w := serveWeb(t, routes, nil)
		rest := upgrade(t, w, "h2c")
		w.leave(t.Context(), 0)
		close(left)
		if got := rest(); got != "<nil>" {
			t.Errorf("accepted %t: the context has ended with %s", accepts, got)
		}
	}
}

func TestClosedSocketsAreForgotten(t *testing.T) {
	w := serveWeb(t, hijacking(func(_ context.Context, conn net.Conn) { conn.Close() }), nil)
	for range 4 * minPruneAt {
		upgrade(t, w, "websocket")()
	}
	w.conns.mu.Lock()
	defer w.conns.mu.Unlock()
	if n := len(w.conns.hijacked); n > 2*minPruneAt {
		t.Errorf("%d closed connections are remembered", n)
	}
}
