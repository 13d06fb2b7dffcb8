package server_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// stranger opens a raw connection that is closed when the test ends. The connection's deadline
// is the test timeout.
func stranger(tb testing.TB, addr string) net.Conn {
	tb.Helper()
	c, err := (&net.Dialer{}).DialContext(tb.Context(), "tcp", addr)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = c.Close() })
	if err := c.SetDeadline(time.Now().Add(testTimeout)); err != nil {
		tb.Fatal(err)
	}
	return c
}

// requestHeaders returns the encoded headers of a gRPC call.
func requestHeaders(tb testing.TB, path string) []byte {
	tb.Helper()
	var b bytes.Buffer
	e := hpack.NewEncoder(&b)
	e.SetMaxDynamicTableSizeLimit(0) // so that the same bytes can be sent repeatedly
	for _, f := range [][2]string{
		{":method", "POST"},
		{":scheme", "http"},
		{":path", path},
		{":authority", "localhost"},
		{"content-type", "application/grpc"},
		{"te", "trailers"},
	} {
		if err := e.WriteField(hpack.HeaderField{Name: f[0], Value: f[1]}); err != nil {
			tb.Fatal(err)
		}
	}
	return b.Bytes()
}

// large is a backend whose Status response is large.
type large struct {
	fake

	store string
}

func (l *large) Status(context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	return &quernv1.ClusterServiceStatusResponse{Store: l.store}, nil
}

// TestUnreadReply checks that the server does not wait for a client that requests a large reply,
// reads nothing, and keeps sending.
func TestUnreadReply(t *testing.T) {
	t.Parallel()
	const path = "/quern.v1.ClusterService/Status"
	s := start(t, &large{store: strings.Repeat("x", 16<<20)}, func(c *server.Config) {
		c.WriteTimeout = 200 * time.Millisecond
		c.KeepAlive = -1
		c.ReadTimeout = -1
	})
	http1 := []byte("POST " + path + " HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: 2\r\n\r\n{}")
	var http2Call bytes.Buffer
	http2Call.WriteString(http2.ClientPreface)
	f := http2.NewFramer(&http2Call, nil)
	if err := errors.Join(
		f.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: 1 << 30}),
		f.WriteWindowUpdate(0, 1<<30),
		f.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, EndHeaders: true, BlockFragment: requestHeaders(t, path)}),
		f.WriteData(1, true, make([]byte, 5)),
	); err != nil {
		t.Fatal(err)
	}
	var more bytes.Buffer // a one-byte window update, which is always valid
	for f = http2.NewFramer(&more, nil); more.Len() < 64<<10; {
		if err := f.WriteWindowUpdate(0, 1); err != nil {
			t.Fatal(err)
		}
	}
	for _, test := range []struct {
		name, addr   string
		begin, after []byte
	}{
		{"HTTP/1.1", s.HTTPAddr(), http1, http1},
		{"HTTP/2", s.HTTPAddr(), http2Call.Bytes(), more.Bytes()},
		{"gRPC", s.GRPCAddr(), http2Call.Bytes(), more.Bytes()},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			raw := stranger(t, test.addr)
			_, err := raw.Write(test.begin)
			for err == nil {
				_, err = raw.Write(test.after)
			}
			if errors.Is(err, os.ErrDeadlineExceeded) {
				t.Error("the server kept the connection")
			}
		})
	}
}

// TestDribble checks that the server disconnects a client that keeps sending bytes but never
// completes the start of a connection.
func TestDribble(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ addr, bytes string }{
		"preface": {memoryGRPC, http2.ClientPreface},
		"frames":  {memoryGRPC, framesPreface},
		"header":  {memoryHTTP, "GET /healthz HTTP/1.1\r\nHost: localhost\r\nX: " + strings.Repeat("x", 4096)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				_, from := startInMemory(t, &fake{}, func(c *server.Config) { c.HandshakeTimeout = 500 * time.Millisecond })
				raw, err := from.Dial(t.Context(), test.addr)
				if err != nil {
					t.Fatal(err)
				}
				defer raw.Close()
				for i := range len(test.bytes) {
					_, _ = io.WriteString(raw, test.bytes[i:i+1]) // a failure also shows in Read
					_ = raw.SetReadDeadline(time.Now().Add(200 * time.Millisecond))
					if _, err := io.Copy(io.Discard, raw); !errors.Is(err, os.ErrDeadlineExceeded) {
						return // the server has closed the connection
					}
				}
				t.Error("the server kept the connection")
			})
		})
	}
}

// TestReset covers a client that resets its connection instead of closing it.
func TestReset(t *testing.T) {
	t.Parallel()
	s := start(t, &fake{})
	for range 20 {
		raw := stranger(t, s.GRPCAddr())
		if err := exchangeSettings(raw); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(raw.(*net.TCPConn).SetLinger(0), raw.Close()); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := dial(t, s).Counter("k").Add(t.Context(), 1); err != nil {
		t.Error(err)
	}
}

// exchangeSettings sends the preface of HTTP/2, and waits until the server has accepted it.
func exchangeSettings(c net.Conn) error {
	f := http2.NewFramer(c, c)
	if _, err := io.WriteString(c, http2.ClientPreface); err != nil {
		return err
	}
	if err := f.WriteSettings(); err != nil {
		return err
	}
	for {
		frame, err := f.ReadFrame()
		if err != nil {
			return err
		}
		if s, ok := frame.(*http2.SettingsFrame); ok && s.IsAck() {
			return f.WriteSettingsAck()
		}
	}
}
