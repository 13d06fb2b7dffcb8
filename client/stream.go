package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// If a stream is silent for too long, the client pings the node, and then closes the stream unless
// a frame arrives.
const (
	busySilence = time.Second     // silence before a ping, while a reply is outstanding
	pongTimeout = 2 * time.Second // time from an unanswered ping to closing the stream
	watchEvery  = 500 * time.Millisecond
)

// stream is one stream to a node, from the node's hello message until the stream ends. The fields
// are guarded by engine.mu, except for the fields that one of the stream's goroutines owns.
type stream struct {
	engine    *engine
	frames    wire.Stream
	hello     *quernv1.StreamHello
	lastFrame atomic.Int64 // when the last frame arrived, in Unix nanoseconds
	wake      chan struct{}

	token      string    // the token last sent to the node
	index      int       // index in engine.streams
	stopping   bool      // the node has reported that it is stopping
	unready    bool      // the node has reported that it is not ready
	unreadyAt  time.Time // when it last did so
	replaced   bool      // the node is not ready, and a new stream would lead to one that is
	announced  shardSet  // shards whose current session has been sent to the node
	owners     streamOwners
	refs       map[*handles.Method]uint16
	lastMethod *handles.Method // the method that was last looked up in refs
	lastRef    uint16
	inFlight   []*batch // indexed by id - 1
	free       []uint64
	cancels    []uint64 // ids of the batches to cancel with the next frame
	withdraws  bool     // the next frame withdraws the abandoned commands
	// outstanding is the number of non-blocking commands that are pending or in flight.
	outstanding int
	// queries is the number of queries on the stream whose callers have not returned.
	queries int
	// The field "pending" holds the commands for the next frame, and the field "bytes" is their
	// approximate encoded size.
	pending, sparePending []piece
	bytes                 int
	awake                 bool // the writer will look for more to send without being woken

	out      outgoing
	ready    [][]byte // finished frames
	buffer   []byte   // the frame that is being sent
	pings    uint64
	pingedAt time.Time // when the last ping was sent
	// done is closed when the stream has ended.
	done chan struct{}

	// completed holds the rounds that the current frame has completed. It is owned by the reader
	// goroutine.
	completed []*round
}

// outgoing holds the sections of the next frame.
type outgoing struct {
	head, operations, last []byte
}

func (o *outgoing) len() int { return len(o.head) + len(o.operations) + len(o.last) }

const (
	// keptBuffer is the size of the largest frame buffer that is recycled. keptBuffers is the
	// number of buffers that a client keeps in addition to one buffer per stream.
	keptBuffer  = 256 << 10
	keptBuffers = 16
	// fullFrame is the size at which a frame is finished, so that the node can process that frame
	// while the next frame is being built.
	fullFrame = 64 << 10
)

// errHello is the error of a stream that does not start with a valid hello.
var errHello = errors.New("client: the node did not send a valid hello")

// greet reads the frame with the node's hello.
func greet(f wire.Stream) (*quernv1.GrainServiceStreamResponse, error) {
	b, err := f.Recv()
	if err != nil {
		return nil, err
	}
	var r quernv1.GrainServiceStreamResponse
	if err := proto.Unmarshal(b, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", errHello, err)
	}
	if h := r.GetHello(); keyspace.ValidShards(h.GetShards()) && h.GetWindow() > 0 && h.GetMaxFrameBytes() > 0 {
		return &r, nil
	}
	return nil, errHello
}

func newStream(e *engine, index int, f wire.Stream, hello *quernv1.StreamHello) *stream {
	st := &stream{
		engine: e, frames: f, hello: hello, wake: make(chan struct{}, 1), done: make(chan struct{}),
		index: index, refs: make(map[*handles.Method]uint16),
		announced: newShardSet(e.shards), owners: streamOwners{common: newShardSet(e.shards)},
	}
	st.lastFrame.Store(time.Now().UnixNano())
	return st
}

// abandoner is a stream that can close its underlying connection. The client must close the
// connection if a stream goes silent, because a new stream on the same connection would be silent
// too.
type abandoner interface{ Abandon() }

// run runs the stream until it breaks or ctx is done, and returns the cause.
func (st *stream) run(ctx context.Context) error {
	var all sync.WaitGroup
	ended := make(chan error, 3)
	for _, work := range []func() error{st.read, st.write, st.monitor} {
		all.Go(func() { ended <- work() })
	}
	var err error
	select {
	case err = <-ended:
	case <-ctx.Done():
		err = ctx.Err()
	}
	close(st.done)
	if a, ok := st.frames.(abandoner); ok && errors.Is(err, errSilent) {
		a.Abandon()
	}
	st.frames.Close()
	all.Wait()
	return err
}

// wakeWriter tells the writer that there is something to send. The caller must hold engine.mu.
func (st *stream) wakeWriter() {
	if st.awake {
		return
	}
	st.awake = true
	select {
	case st.wake <- struct{}{}:
	default:
	}
}

// room returns the number of free slots in the stream's window.
func (st *stream) room() int { return int(st.hello.GetWindow()) - st.outstanding }

// full reports whether the stream's window is full.
func (st *stream) full() bool { return st.room() <= 0 }

// hasRoom reports whether the next frame already has operations and has room for more.
func (st *stream) hasRoom() bool {
	n := len(st.out.operations) + st.bytes
	return n > 0 && n < min(sharedFrame, int(st.hello.GetMaxFrameBytes())) && len(st.ready) == 0
}

// cancel cancels a blocking call. The cancellation is sent in the next frame, after the call. The
// cancellation is dropped if the reply arrives first, because the id may then be reused.
func (st *stream) cancel(id uint64) {
	st.cancels = append(st.cancels, id)
	st.wakeWriter()
}

// open asks the node to open a session on a shard.
func (st *stream) open(shard uint32) {
	st.headRoom()
	st.out.head = wire.AppendOpen(st.out.head, shard)
	st.wakeWriter()
}

// write sends frames as soon as there are operations.
func (st *stream) write() error {
	for {
		select {
		case <-st.wake:
		case <-st.done:
			return nil
		}
		// Let callers that are ready to run add their operations first.
		runtime.Gosched()
		for b := st.next(); b != nil; b = st.next() {
			if err := st.frames.Send(b); err != nil {
				return err
			}
		}
	}
}

// next returns the next frame to send, or nil if there is none.
func (st *stream) next() []byte {
	e := st.engine
	e.mu.Lock()
	defer e.mu.Unlock()
	st.putBuffer(st.buffer) // the previous frame has been sent
	st.buffer = nil
	if len(st.ready) == 0 {
		st.encodePending()
		for _, id := range st.cancels {
			st.out.last = wire.AppendCancel(st.out.last, id)
		}
		st.cancels = st.cancels[:0]
		if st.withdraws {
			st.encodeWithdrawals()
		}
		st.finishFrame()
	}
	if len(st.ready) == 0 {
		st.awake = false
		return nil
	}
	e.stats.Frames++
	st.buffer = st.ready[0]
	st.ready = slices.Delete(st.ready, 0, 1)
	return st.buffer
}

// seal finishes the batch that is being encoded, and its frame.
func (st *stream) seal() {
	st.finishBatch()
	st.finishFrame()
}

// finishFrame moves the encoded sections to st.ready. The sections form one frame, or several frames if
// their total size exceeds the node's frame limit. No single section exceeds that limit.
func (st *stream) finishFrame() {
	if st.out.len() == 0 {
		return
	}
	limit := int(st.hello.GetMaxFrameBytes())
	if n := len(st.out.operations); n == st.out.len() && n <= limit {
		st.ready = append(st.ready, st.out.operations)
		st.out.operations = st.getBuffer()
		return
	}
	b := st.getBuffer()
	b = slices.Grow(b, min(st.out.len(), limit))
	for _, section := range []*[]byte{&st.out.head, &st.out.operations, &st.out.last} {
		if len(b) > 0 && len(b)+len(*section) > limit {
			st.ready = append(st.ready, b)
			b = st.getBuffer()
		}
		b = append(b, *section...)
		*section = (*section)[:0]
		if cap(*section) > keptBuffer {
			*section = nil
		}
	}
	if len(b) > 0 {
		st.ready = append(st.ready, b)
	}
}

// maxHeadItem is an upper bound on the size of one item in a frame's head, the section that precedes the
// operations.
const maxHeadItem = 128

// headRoom makes room for another item in the frame's head. If that item could make the head
// exceed the node's frame limit, the head so far becomes a separate frame.
func (st *stream) headRoom() {
	if len(st.out.head)+maxHeadItem <= int(st.hello.GetMaxFrameBytes()) || len(st.out.head) == 0 {
		return
	}
	st.ready = append(st.ready, append(st.getBuffer(), st.out.head...))
	st.out.head = st.out.head[:0]
}

// putBuffer recycles the buffer of a sent frame.
func (st *stream) putBuffer(b []byte) {
	if e := st.engine; len(e.spare) < keptBuffers+len(e.streams) && cap(b) > 0 && cap(b) <= keptBuffer {
		e.spare = append(e.spare, b[:0])
	}
}

// getBuffer returns an empty recycled buffer, or nil if there is none.
func (st *stream) getBuffer() []byte {
	e := st.engine
	n := len(e.spare)
	if n == 0 {
		return nil
	}
	b := e.spare[n-1]
	e.spare = e.spare[:n-1]
	return b
}

// monitor ends a stream whose node stays silent after a ping, or is not ready.
func (st *stream) monitor() error {
	ticker := time.NewTicker(watchEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-st.done:
			return nil
		}
		st.sendToken()
		if err := st.checkReady(time.Now()); err != nil {
			return err
		}
		if err := st.checkSilence(time.Now()); err != nil {
			return err
		}
	}
}

// busy reports whether a reply from the node is outstanding.
func (st *stream) busy() bool {
	return st.outstanding+st.queries > 0 || slices.ContainsFunc(st.engine.sessions, func(s *session) bool {
		return s != nil && s.state == sessionOpening && s.opener == st
	})
}

var errSilent = errors.New("client: the node has not responded")

// checkSilence pings a silent node, and returns errSilent if the node has not responded to the
// last ping in time.
func (st *stream) checkSilence(now time.Time) error {
	e := st.engine
	e.mu.Lock()
	defer e.mu.Unlock()
	limit := e.options.KeepAlive
	if st.busy() {
		limit = busySilence
	}
	last := time.Unix(0, st.lastFrame.Load())
	silent := now.Sub(last)
	if limit < 0 || silent < limit {
		return nil
	}
	if st.pingedAt.After(last) {
		if now.Sub(st.pingedAt) >= pongTimeout {
			return fmt.Errorf("%w for %v", errSilent, silent.Round(time.Millisecond))
		}
		return nil
	}
	st.pingedAt = now
	st.pings++
	st.out.last = wire.AppendPing(st.out.last, st.pings)
	st.wakeWriter()
	return nil
}

// read receives and handles frames from the node.
func (st *stream) read() error {
	for {
		b, err := st.frames.Recv()
		if err != nil {
			return err
		}
		st.lastFrame.Store(time.Now().UnixNano())
		if err := st.handle(b); err != nil {
			return fmt.Errorf("client: invalid frame from the node: %w", err)
		}
	}
}

// handle handles one frame from the node. It wakes the callers after it has released engine.mu,
// because most of them need that mutex for their next operation.
func (st *stream) handle(b []byte) error {
	err := st.visit(b)
	for _, r := range st.completed {
		r.wake <- struct{}{}
	}
	clear(st.completed)
	st.completed = st.completed[:0]
	return err
}

func (st *stream) visit(b []byte) error {
	e := st.engine
	e.mu.Lock()
	defer e.mu.Unlock()
	err := wire.ReadResponse(b, st)
	e.drainQueue()
	return err
}

// Hello implements wire.ResponseVisitor. It does nothing, because greet has already read the
// hello.
func (*stream) Hello(*quernv1.StreamHello) error { return nil }

// Origin implements wire.ResponseVisitor.
func (st *stream) Origin(shard uint32, epoch uint64, node []byte) error {
	if shard >= st.engine.shards {
		return fmt.Errorf("unknown shard %d", shard)
	}
	e := st.engine
	e.owners.set(&st.owners, e.streams, shard, epoch, node)
	if string(node) != st.hello.GetNode() {
		e.noteOwner(shard, string(node), epoch)
	}
	return nil
}

// Session implements wire.ResponseVisitor.
func (st *stream) Session(shard uint32, id []byte, closed bool, err *failure.Error) error {
	if shard >= st.engine.shards {
		return fmt.Errorf("unknown shard %d", shard)
	}
	st.stopping = st.stopping || (err != nil && err.Reason == failure.Stopping)
	st.engine.onSession(shard, string(id), closed, err)
	return nil
}

// Pong implements wire.ResponseVisitor. It does nothing, because any frame proves that the node is
// alive.
func (*stream) Pong(uint64) error { return nil }
