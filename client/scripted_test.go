package client_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// fakeNode is a node whose frames are all written by the test.
type fakeNode struct {
	t       *testing.T
	shards  uint32
	window  uint32
	batches bool // whether the node accepts batches
	streams chan *fakeStream
	// If the error below is set, opening a stream fails with it.
	mu      sync.Mutex
	refuse  error  // guarded by mu
	cluster []byte // guarded by mu
}

func newFakeNode(t *testing.T) *fakeNode {
	t.Helper()
	return &fakeNode{t: t, shards: 1, window: 1000, streams: make(chan *fakeStream, 16)}
}

// fakeStream is one stream to a fakeNode.
type fakeStream struct {
	t      *testing.T
	ctx    context.Context
	cancel context.CancelFunc
	in     chan *quernv1.GrainServiceStreamRequest
	out    chan []byte
	// While this channel is not nil, Send blocks.
	hold chan struct{}
}

func (s *fakeStream) Context() context.Context { return s.ctx }

func (s *fakeStream) Send(b []byte) error {
	var m quernv1.GrainServiceStreamRequest
	if err := proto.Unmarshal(b, &m); err != nil {
		s.t.Error(err)
	}
	if s.hold != nil {
		<-s.hold
	}
	select {
	case s.in <- &m:
		return nil
	case <-s.ctx.Done():
		return io.ErrClosedPipe
	}
}

func (s *fakeStream) Recv() ([]byte, error) {
	select {
	case b := <-s.out:
		return b, nil
	case <-s.ctx.Done():
		return nil, io.ErrUnexpectedEOF
	}
}

func (s *fakeStream) Close() { s.cancel() }

// open opens a stream for a client.
func (g *fakeNode) open(ctx context.Context) (wire.Stream, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.refuse != nil {
		return nil, g.refuse
	}
	ctx, cancel := context.WithCancel(ctx)
	s := &fakeStream{t: g.t, ctx: ctx, cancel: cancel, in: make(chan *quernv1.GrainServiceStreamRequest, 1000), out: make(chan []byte, 1000)}
	s.send(&quernv1.GrainServiceStreamResponse{Hello: &quernv1.StreamHello{Node: "n", Shards: g.shards, Window: g.window, MaxFrameBytes: 4096, WideBatches: g.batches, ClusterId: g.cluster}})
	select {
	case g.streams <- s:
		return s, nil
	case <-ctx.Done():
		cancel()
		return nil, ctx.Err()
	}
}

func (g *fakeNode) fail(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.refuse = err
}

// dial connects a client and returns it with its first stream.
func (g *fakeNode) dial(o client.Options) (*client.Client, *fakeStream) {
	g.t.Helper()
	c, err := hidden.Of[client.Client]().Over(context.Background(), g.open, o)
	if err != nil {
		g.t.Fatal(err)
	}
	return c, <-g.streams
}

// send sends a frame from the node to the client.
func (s *fakeStream) send(m *quernv1.GrainServiceStreamResponse) {
	b, err := proto.Marshal(m)
	if err != nil {
		s.t.Fatal(err)
	}
	s.out <- b
}

// next returns the client's next frame, skipping frames that contain only a ping.
func (s *fakeStream) next() *quernv1.GrainServiceStreamRequest {
	s.t.Helper()
	for {
		select {
		case m := <-s.in:
			if m.GetPing() != 0 && len(m.GetOperations())+len(m.GetBatches())+len(m.GetSessions())+len(m.GetOpenSessions()) == 0 {
				s.send(&quernv1.GrainServiceStreamResponse{Pong: m.GetPing()})
				continue
			}
			return m
		case <-time.After(time.Minute):
			s.t.Fatal("no frame came")
		}
	}
}

// operation returns the client's next operation. If the client requests a session first, the
// method opens one with the given id.
func (s *fakeStream) operation(session string) *quernv1.StreamOperation {
	s.t.Helper()
	for {
		m := s.next()
		s.grant(m, session)
		if len(m.GetOperations()) > 0 {
			return m.GetOperations()[0]
		}
	}
}

func (s *fakeStream) grant(m *quernv1.GrainServiceStreamRequest, session string) {
	for _, shard := range m.GetOpenSessions() {
		s.send(&quernv1.GrainServiceStreamResponse{Sessions: []*quernv1.StreamSession{{Shard: shard, Id: []byte(session)}}})
	}
}

// value replies to an addition with the value v.
func (s *fakeStream) value(o *quernv1.StreamOperation, v int64) {
	s.reply(o, &quernv1.CounterServiceAddResponse{Value: v, Applied: 1})
}

func (s *fakeStream) reply(o *quernv1.StreamOperation, m proto.Message) {
	b, err := proto.Marshal(m)
	if err != nil {
		s.t.Fatal(err)
	}
	s.send(&quernv1.GrainServiceStreamResponse{
		Origins: []*quernv1.StreamOrigin{{Node: "n", Epoch: 7}},
		Replies: []*quernv1.StreamReply{{Id: o.GetId(), Reply: b}},
	})
}

// refuse replies to an operation with an error.
func (s *fakeStream) refuse(o *quernv1.StreamOperation, e *quernv1.StreamError) {
	s.send(&quernv1.GrainServiceStreamResponse{Replies: []*quernv1.StreamReply{{Id: o.GetId(), Error: e}}})
}

// result holds the result of an addition.
type result struct {
	value int64
	err   error
}

func add(c *client.Client, ctx context.Context) <-chan result { //nolint:revive // only the client is under test
	got := make(chan result, 1)
	go func() {
		v, err := c.Counter("k").Add(ctx, 1)
		got <- result{v, err}
	}()
	return got
}

var errRefused = errors.New("nobody listens")

const (
	sessionOne = "1111111111111111"
	sessionTwo = "2222222222222222"
)
