package server_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/net/http2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server"
)

// framesPreface is the preface of a stream on a dedicated connection. The constant deliberately
// duplicates the definition in package wire.
const framesPreface = "\x89QUERN\r\n\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00\x00"

// overGRPC opens a gRPC stream.
func overGRPC(t *testing.T, s *server.Server) link {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	stream, err := quernv1.NewGrainServiceClient(plain(t, s.GRPCAddr())).Stream(ctx, grpc.ForceCodecV2(wire.NewGRPCCodec()))
	if err != nil {
		t.Fatal(err)
	}
	return grpcLink{stream}
}

type grpcLink struct {
	stream quernv1.GrainService_StreamClient
}

func (l grpcLink) send(b []byte) error { return l.stream.SendMsg(wire.NewGRPCFrame(b)) }

func (l grpcLink) recv() ([]byte, error) {
	var f wire.GRPCFrame
	err := l.stream.RecvMsg(&f)
	return f.Bytes, err
}

func (l grpcLink) closeSend() error { return l.stream.CloseSend() }

func (grpcLink) ended(err error) (*failure.Error, bool) { return wire.FromStatus(status.Convert(err)) }

// overFrames opens a stream on a dedicated connection.
func overFrames(t *testing.T, s *server.Server) link {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	raw := stranger(t, s.GRPCAddr())
	f, err := wire.Dial(ctx, raw, testTimeout, wire.ConnConfig{MaxFrame: 16 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(f.Close)
	context.AfterFunc(ctx, f.Close)
	return framesLink{f, raw}
}

type framesLink struct {
	conn *wire.Conn
	raw  net.Conn
}

func (l framesLink) send(b []byte) error { return l.conn.Send(b) }

func (l framesLink) recv() ([]byte, error) { return l.conn.Recv() }

func (l framesLink) closeSend() error {
	return l.raw.(*net.TCPConn).CloseWrite()
}

func (framesLink) ended(err error) (*failure.Error, bool) { return errors.AsType[*failure.Error](err) }

// TestBothOnOnePort checks that the server tells the two protocols apart, however the first bytes
// are split.
func TestBothOnOnePort(t *testing.T) {
	t.Parallel()
	s := start(t, &fake{})
	for name, preface := range map[string]string{"frames": framesPreface, "gRPC": http2.ClientPreface + "\x00\x00\x00\x04\x00\x00\x00\x00\x00"} {
		for _, piece := range []int{1, 7, len(preface)} {
			raw := stranger(t, s.GRPCAddr())
			for b := []byte(preface); len(b) > 0; b = b[min(piece, len(b)):] {
				if _, err := raw.Write(b[:min(piece, len(b))]); err != nil {
					t.Fatal(err)
				}
			}
			answer := make([]byte, len(framesPreface))
			if _, err := io.ReadFull(raw, answer); err != nil {
				t.Fatalf("%s in pieces of %d: %v", name, piece, err)
			}
			if own := string(answer) == framesPreface; own != (name == "frames") {
				t.Errorf("%s was answered with %q", name, answer)
			}
		}
	}
	if grpc, frames := connections(t, s, "grpc"), connections(t, s, "frames"); grpc != 3 || frames != 3 {
		t.Errorf("%d connections of gRPC, %d of frames", grpc, frames)
	}
}

func TestFramesCountAsConnections(t *testing.T) {
	t.Parallel()
	s := start(t, &fake{}, func(c *server.Config) { c.MaxConns = 1 })
	k := openStream(t, overFrames(t, s))
	readToEnd(t, stranger(t, s.GRPCAddr()))
	k.send(operations(addOf(t, 1, "a")))
	k.receive()
}

// TestStopCutsFramesOff checks that Stop aborts a stream whose operations do not finish in time.
func TestStopCutsFramesOff(t *testing.T) {
	t.Parallel()
	b := newHeldBackend()
	s := server.New(server.Config{Backend: b, Admin: b, Listen: "127.0.0.1:0"})
	if err := s.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	k := openStream(t, overFrames(t, s))
	k.send(operations(addOf(t, 1, "a")))
	b.take(1)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := s.Stop(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
	if _, err := k.link.recv(); err == nil {
		t.Error("something was answered")
	}
}

// TestClientThatLeavesWaitsForNothing checks that a client's waiting operations are canceled when
// the client disconnects.
func TestClientThatLeavesWaitsForNothing(t *testing.T) {
	t.Parallel()
	b := &waiting{begun: make(chan struct{}, 1), canceled: make(chan struct{})}
	k := openStream(t, overFrames(t, start(t, b)))
	wait := acquires(t, 1, 1)
	wait.Methods[0].Ref, wait.Operations[0].Method = 2, 2
	k.send(wait)
	<-b.begun
	k.link.(framesLink).conn.Close()
	<-b.canceled
}

// This backend's locks are never free.
type waiting struct {
	fake

	begun, canceled chan struct{}
}

func (b *waiting) SubmitWait(_ *handles.Operation, _ time.Time, done op.Completer) func(bool) {
	b.begun <- struct{}{}
	end := sync.OnceFunc(func() {
		close(b.canceled)
		done.Completed(1, failure.New(failure.Canceled, "given up"))
	})
	return func(bool) { end() }
}

// TestFramesToANodeThatEnds checks that a stopping node rejects new streams with a reason.
func TestFramesToANodeThatEnds(t *testing.T) {
	t.Parallel()
	b := newHeldBackend()
	s := start(t, b)
	k := openStream(t, overFrames(t, s))
	k.send(operations(addOf(t, 1, "a")))
	begun := b.take(1)[0]
	stopping := stoppingSignal(t, s)
	stopped := make(chan error, 1)
	go func() { stopped <- s.Stop(context.Background()) }()
	<-stopping
	late := &testStream{t: t, link: overFrames(t, s)}
	if got := late.reason(); got != failure.Stopping {
		t.Errorf("ended with %v", got)
	}
	begun.answer(1)
	k.receive()
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}

// connections returns the server's own count of connections.
func connections(t *testing.T, s *server.Server, transport string) int {
	t.Helper()
	name := fmt.Sprintf("quern_server_connections{transport=%q} ", transport)
	for line := range strings.Lines(do(t, s, http.MethodGet, "/metrics", nil).body) {
		if rest, ok := strings.CutPrefix(line, name); ok {
			n, err := strconv.Atoi(strings.TrimSpace(rest))
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
	}
	t.Fatalf("no metric %s", name)
	return 0
}
