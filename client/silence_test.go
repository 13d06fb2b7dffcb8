package client_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/test/bufconn"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// finder is a node that finds one grain, whose key is the node's name, after a delay.
type finder struct {
	quernv1.UnimplementedKeyServiceServer

	name  string
	delay time.Duration
}

func (f *finder) Find(ctx context.Context, _ *quernv1.KeyServiceFindRequest) (*quernv1.KeyServiceFindResponse, error) {
	select {
	case <-time.After(f.delay):
	case <-ctx.Done():
	}
	return &quernv1.KeyServiceFindResponse{Grains: []*quernv1.FoundGrain{{Key: f.name}}}, nil
}

// stoppable is a connection to a process that may be stopped. Its kernel still accepts what is sent.
type stoppable struct {
	net.Conn

	stopped *atomic.Bool
}

func (c stoppable) Write(b []byte) (int, error) {
	if c.stopped.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

// TestQueryLeavesOnlyASilentNode queries a first node that is either slow or stopped.
func TestQueryLeavesOnlyASilentNode(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		stopped bool
		want    string
		within  time.Duration
	}{
		{false, "first:1", 21 * time.Second},
		{true, "second:1", 4 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			listeners := make(map[string]*bufconn.Listener)
			for _, node := range []*finder{{name: "first:1", delay: 20 * time.Second}, {name: "second:1"}} {
				listener, server := bufconn.Listen(1<<16), grpc.NewServer()
				listeners[node.name] = listener
				quernv1.RegisterKeyServiceServer(server, node)
				go func() { _ = server.Serve(listener) }()
				defer server.Stop()
			}
			var stopped atomic.Bool
			dial := func(ctx context.Context, addr string) (net.Conn, error) {
				if addr == "first:1" && stopped.Load() {
					mute, _ := net.Pipe()
					return stoppable{mute, &stopped}, nil
				}
				conn, err := listeners[addr].DialContext(ctx)
				if err != nil || addr != "first:1" {
					return conn, err
				}
				return stoppable{conn, &stopped}, nil
			}
			c, err := client.DialWith(t.Context(), "first:1,second:1", client.Options{Unary: true, Dial: dial})
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()

			stopped.Store(tt.stopped)
			began := time.Now()
			for g, err := range invoke.FindGrains(t.Context(), c, new(quernv1.KeyServiceFindRequest)) {
				if took := time.Since(began); g.GetKey() != tt.want || err != nil || took > tt.within {
					t.Errorf("got %q, %v after %v; want %q within %v", g.GetKey(), err, took, tt.want, tt.within)
				}
			}
		})
	}
}
