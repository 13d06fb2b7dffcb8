package routing_test

import (
	"context"
	"io"
	"net"
	"testing"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A stranger is a node that has taken over another node's address.
type stranger struct {
	called chan struct{} // signaled for each connection
	frames chan []byte   // the frames that clients send
}

// strangerAt starts a stranger that sends a hello and never replies.
func strangerAt(t *testing.T, addr string, hello *quernv1.StreamHello) *stranger {
	t.Helper()
	var config net.ListenConfig
	lis, err := config.Listen(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = lis.Close() })
	s := &stranger{called: make(chan struct{}, 1000), frames: make(chan []byte, 1000)}
	go func() {
		for {
			conn, err := lis.Accept()
			if err != nil {
				return
			}
			s.called <- struct{}{}
			go s.serve(conn, hello)
		}
	}()
	return s
}

func (s *stranger) serve(conn net.Conn, hello *quernv1.StreamHello) {
	defer conn.Close()
	if _, err := io.ReadFull(conn, make([]byte, 1)); err != nil || wire.ReadPreface(conn) != nil {
		return
	}
	f, err := wire.Accept(conn, wire.ConnConfig{MaxFrame: 1 << 20})
	if err != nil {
		return
	}
	defer f.Close()
	if b, err := wire.AppendHello(nil, hello); err != nil || f.Send(b) != nil {
		return
	}
	for {
		b, err := f.Recv()
		if err != nil {
			return
		}
		s.frames <- b
	}
}

// TestStrangerAtAnOwnersAddress covers a client whose stale table has the address of an owner that
// has left. The client must send nothing to the different node that now listens at that address.
func TestStrangerAtAnOwnersAddress(t *testing.T) {
	t.Parallel()
	for name, hello := range map[string]*quernv1.StreamHello{
		"a single node":          {Node: "b", Shards: shards, Window: 100, MaxFrameBytes: 1 << 20},
		"one of another cluster": {Node: "b", Shards: shards, Window: 100, MaxFrameBytes: 1 << 20, ClusterId: make([]byte, 16)},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w, a, b, _ := three(t)
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			c := a.dial(t, client.Options{})
			add := func() error {
				_, err := handles.NewCounter(c, keyOf(1, 0)).Add(ctx, 1)
				return err
			}
			acked := int64(0)
			until(t, func() bool { // wait until the client knows the shard's owner
				before := a.Forwarded()
				if err := add(); err != nil {
					t.Fatal(err)
				}
				acked++
				return a.Forwarded() == before
			})
			a.age(t)
			addr := b.srv.GRPCAddr()
			b.stop(t)
			s := strangerAt(t, addr, hello)
			w.give("c", 1)
			for len(s.called) < 2 { // a second connection shows that the client closed the first connection
				ended := make(chan error, 1)
				go func() { ended <- add() }()
				select {
				case err := <-ended:
					if err != nil {
						t.Fatal(err)
					}
					acked++
				case f := <-s.frames:
					t.Fatalf("it was sent %q", f)
				}
			}
			if len(s.frames) > 0 || w.value(keyOf(1, 0)) != acked {
				t.Errorf("it was sent %d frames; the value is %d, %d were acknowledged", len(s.frames), w.value(keyOf(1, 0)), acked)
			}
		})
	}
}
