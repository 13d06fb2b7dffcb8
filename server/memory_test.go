package server_test

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

const (
	clientMemory = 8 << 20
	uploadBytes  = 1_000_000
)

// crowd is a server in a bubble whose clients have little memory.
type crowd struct {
	t      *testing.T
	host   *memnet.Host
	memory *server.Memory
	leave  []io.Closer
}

func newCrowd(t *testing.T) *crowd {
	t.Helper()
	c := &crowd{t: t, memory: server.NewMemory(clientMemory)}
	_, c.host = startInMemory(t, newWatched(), func(cfg *server.Config) { cfg.Memory = c.memory })
	t.Cleanup(c.disconnect)
	return c
}

func (c *crowd) disconnect() {
	for _, client := range c.leave {
		_ = client.Close()
	}
	c.leave = nil
}

func (c *crowd) dial(addr string) net.Conn {
	conn, err := c.host.Dial(c.t.Context(), addr)
	if err != nil {
		c.t.Fatal(err)
	}
	c.leave = append(c.leave, conn)
	return conn
}

func (c *crowd) grpc(wrap func(net.Conn) net.Conn) *grpc.ClientConn {
	conn, err := grpc.NewClient("passthrough:///"+memoryGRPC, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			raw, err := c.host.Dial(ctx, addr)
			if err != nil {
				return nil, err
			}
			return wrap(raw), nil
		}))
	if err != nil {
		c.t.Fatal(err)
	}
	c.leave = append(c.leave, conn)
	return conn
}

func unchanged(c net.Conn) net.Conn { return c }

// postOn sends a request that may be incomplete, and returns the reason of the response. It waits until the
// server has responded or closed the connection.
func postOn(conn net.Conn, procedure, header, body string) (reason string) {
	go fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n%s\r\n\r\n%s", procedure, header, body)
	response, err := http.ReadResponse(bufio.NewReader(conn), nil) //nolint:bodyclose // the test closes the connection
	if err != nil {
		return err.Error()
	}
	return response.Header.Get("Quern-Reason")
}

func (c *crowd) call(procedure, body string) (reason string) {
	return postOn(c.dial(memoryHTTP), procedure, fmt.Sprint("Content-Length: ", len(body)), body)
}

// stalling is a connection that drops all writes once it has sent most of an upload.
type stalling struct {
	net.Conn

	sent int
}

func (s *stalling) Write(p []byte) (int, error) {
	if s.sent > uploadBytes*9/10 {
		return len(p), nil
	}
	s.sent += len(p)
	return s.Conn.Write(p)
}

// reasonOf returns the reason of an error, or its text.
func reasonOf(err error) string {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return e.Reason.String()
	}
	return fmt.Sprint(err)
}

// TestClientsStayWithinTheirMemory lets far more clients occupy the server than fit. Each function starts one
// such client, and returns a function that waits for the reason why the server has ended it.
func TestClientsStayWithinTheirMemory(t *testing.T) {
	t.Parallel()
	upload := strings.Repeat(" ", uploadBytes-1)
	for name, row := range map[string]struct {
		clients int
		want    string
		start   func(*crowd) func() string
	}{
		"HTTP upload": {20, "OVERLOADED", func(c *crowd) func() string {
			conn := c.dial(memoryHTTP)
			return func() string {
				return postOn(conn, "/Kind/Method", fmt.Sprint("Content-Length: ", uploadBytes), upload)
			}
		}},
		"chunked upload": {20, "OVERLOADED", func(c *crowd) func() string {
			conn := c.dial(memoryHTTP)
			return func() string {
				return postOn(conn, "/Kind/Method", "Transfer-Encoding: chunked", fmt.Sprintf("%x\r\n%s", uploadBytes, upload))
			}
		}},
		"frame": {20, "OVERLOADED", func(c *crowd) func() string {
			conn := c.dial(memoryGRPC)
			f, err := wire.Dial(c.t.Context(), conn, testTimeout, wire.ConnConfig{MaxFrame: uploadBytes})
			return func() string {
				frame := append(binary.BigEndian.AppendUint32([]byte{1}, uploadBytes), upload...)
				go func() { _, _ = conn.Write(frame) }() // fails if the node refuses the frame
				for err == nil {
					_, err = f.Recv()
				}
				return reasonOf(err)
			}
		}},
		"gRPC upload": {20, "code = ResourceExhausted desc = streams, requests", func(c *crowd) func() string {
			client := quernv1.NewGrainServiceClient(c.grpc(func(conn net.Conn) net.Conn { return &stalling{Conn: conn} }))
			return func() string {
				_, err := client.Write(c.t.Context(), &quernv1.GrainCommand{Request: []byte(upload)})
				return reasonOf(err)
			}
		}},
		"gRPC watch": {200, "memory for clients", func(c *crowd) func() string {
			client := quernv1.NewCounterServiceClient(c.grpc(unchanged))
			return func() string {
				stream, err := client.Watch(c.t.Context(), &quernv1.CounterServiceWatchRequest{Key: "k"})
				for err == nil {
					_, err = stream.Recv()
				}
				return reasonOf(err)
			}
		}},
		"HTTP watch": {200, "OVERLOADED", func(c *crowd) func() string {
			conn := c.dial(memoryHTTP)
			return func() string {
				reason := postOn(conn, quernv1.CounterService_Watch_FullMethodName, "Content-Length: 11", `{"key":"k"}`)
				if reason == "" {
					_, _ = io.Copy(io.Discard, conn)
				}
				return reason
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newCrowd(t)
				ended := make(chan string, row.clients)
				for range row.clients {
					wait := row.start(c)
					go func() { ended <- wait() }()
					time.Sleep(20 * time.Millisecond)
				}
				time.Sleep(time.Second)
				if refused := len(ended); refused < row.clients/4 || refused > row.clients-3 {
					t.Errorf("%d of %d clients were refused", refused, row.clients)
				}
				for range len(ended) {
					if reason := <-ended; !strings.Contains(reason, row.want) {
						t.Fatalf("a client was ended with %q, want %q", reason, row.want)
					}
				}
				if used := c.memory.Used(); used < clientMemory/2 || used > clientMemory {
					t.Errorf("the clients use %d of %d bytes", used, clientMemory)
				}
				if reason := c.call(quernv1.CounterService_Get_FullMethodName, `{"key":"k"}`); reason != "" {
					t.Errorf("a small call got %s", reason)
				}
				c.disconnect()
				time.Sleep(5 * time.Second)
				if used := c.memory.Used(); used != 0 {
					t.Errorf("%d bytes are in use after the clients have left", used)
				}
			})
		})
	}
}

func TestOperatorsGetInWhenCallsDoNot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t)
		for range 100 {
			go postOn(c.dial(memoryHTTP), "/Kind/Method", "Content-Length: 60000", "{")
		}
		time.Sleep(time.Second)
		for range 20 {
			go postOn(c.dial(memoryHTTP), "/Kind/Method", "Content-Length: 2", "{")
		}
		time.Sleep(time.Second)
		if reason := c.call(quernv1.CounterService_Get_FullMethodName, `{"key":"k"}`); reason != "OVERLOADED" {
			t.Errorf("a call got %q, want OVERLOADED", reason)
		}
		if reason := c.call(quernv1.MaintenanceService_PauseGrains_FullMethodName, "{}"); reason != "" {
			t.Errorf("an operator's command over HTTP got %s", reason)
		}
		_, err := quernv1.NewClusterServiceClient(c.grpc(unchanged)).Status(t.Context(), new(quernv1.ClusterServiceStatusRequest))
		if err != nil {
			t.Errorf("an operator's command over gRPC failed: %v", err)
		}
	})
}

// TestOwnRoutesCountTheirBodies stalls uploads to a program's own route, which no listener of the node serves.
func TestOwnRoutesCountTheirBodies(t *testing.T) {
	t.Parallel()
	for name, length := range map[string]int64{"declared": uploadBytes, "chunked": -1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				const clients = 8
				memory := server.NewMemory(clientMemory)
				stalled, leave := io.Pipe()
				reasons := make(chan string, clients)
				for range clients {
					r := httptest.NewRequest(http.MethodPost, "/login", io.MultiReader(strings.NewReader(strings.Repeat(" ", uploadBytes-1)), stalled))
					r.ContentLength = length
					r.Header.Set("Content-Type", "application/json")
					go func() {
						w := httptest.NewRecorder()
						server.ServeJSON(w, r, memory, new(struct{}), func(http.ResponseWriter, *http.Request) (any, error) { return 0, nil })
						reasons <- w.Header().Get("Quern-Reason")
					}()
					synctest.Wait()
				}
				if used := memory.Used(); len(reasons) != clients-3 || used > clientMemory {
					t.Errorf("%d of %d clients were refused, and the others use %d bytes", len(reasons), clients, used)
				}
				for range len(reasons) {
					if reason := <-reasons; reason != "OVERLOADED" {
						t.Errorf("a client was refused with %q", reason)
					}
				}
				_ = leave.Close()
				synctest.Wait()
				if used := memory.Used(); used != 0 {
					t.Errorf("%d bytes are in use after the clients have left", used)
				}
			})
		})
	}
}
