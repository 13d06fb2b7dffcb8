package server

import (
	"errors"
	"runtime/debug"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// streamWindow is the maximum number of operations on a stream that are unanswered or whose
	// replies have not been handed to the transport.
	streamWindow = 4096
	// streamMinShare is the number of operations that a stream may always have in flight, even on
	// a heavily loaded node.
	streamMinShare = 64
	// streamBytes limits the total size of a stream's requests in flight and buffered replies. A
	// single operation is always accepted, regardless of its size.
	streamBytes = 4 << 20
	// streamMethods is the maximum number of method references on a stream.
	streamMethods = 1024
	// streamOpens is the number of sessions per shard that a stream may request in a minute.
	streamOpens = 4
	// streamBurst is the number of operations that a stream decodes or starts before it yields the
	// processor. If the node has only one stream, that stream runs for at least streamTurn before
	// yielding, because each yield costs a wake-up.
	streamBurst = 64
	streamTurn  = 100 * time.Microsecond
	// streamCork limits how long replies are held back while a frame is processed. A client that
	// receives nothing for a second or more assumes that the node is dead.
	streamCork = 50 * time.Millisecond
	// batchCork replaces streamCork while batches are run. batchCork is shorter, so that a
	// caller gets its replies early and can prepare its next batch while the node runs the batches
	// of other callers.
	batchCork = 200 * time.Microsecond
	// streamGather is the number of operations that are decoded before they are submitted. The
	// number is large enough that several operations share a shard, and small enough that the
	// operations stay in the CPU caches. A multi-key operation counts as streamMany operations.
	streamGather = 512
	streamMany   = 8
	// sessionIDBytes is the length of a session ID.
	sessionIDBytes = 16
	// keptBuffer is the capacity of the largest buffer that a stream keeps for reuse.
	keptBuffer = 64 << 10
)

// A stream serves one client's stream. One goroutine, the reader, reads frames and starts their
// operations. Whichever goroutine completes an operation appends the reply to the stream's buffers.
// The reader flushes the buffers at the end of a frame, when most of the frame's operations have
// completed. A second goroutine, the writer, sends the replies that arrive later.
type stream struct {
	grains *grainService
	frames wire.Stream
	most   int // maximum number of unanswered operations; see window
	// The fields from here to mu belong to the reader.
	methods     []*streamMethod      // indexed by reference number
	shardStates perShard[shardState] // pages are allocated under mu
	peer        forwardingPeer
	streamAccess
	streamInfo
	fromNode bool          // the client may act as a node
	now      time.Time     // when the current frame was read
	steps    int           // operations since the reader last yielded
	turn     time.Time     // when the reader last yielded
	worked   time.Duration // time spent on frames since yieldAfter last yielded
	flushed  time.Time     // when replies last had a chance to be sent
	// The field "asked" counts all requests in the current frame. The field "waited" counts only
	// the operations that may wait, and the field "refused" counts only the rejected requests to
	// open a session.
	asked, waited, refused int
	mayWait                bool // the stream has registered a method that may wait
	empty, burst           frameCount
	// opens counts the sessions requested since opensFrom.
	opens     uint32
	opensFrom time.Time
	// gathered holds the operations of the current frame that have not been submitted yet, by
	// shard. The field shards lists the shards that have such operations.
	gathered perShard[gathered]
	shards   []uint32
	held     int  // number of gathered operations, weighted as described at streamGather
	large    bool // a gathered operation may have a large reply
	credit   credit
	incoming *wire.Batch // the batch that is being decoded; nil while the stream is idle
	batched  int         // commands of batches since the reader last checked whether to send replies
	// This field is set from the moment that the limiter counts a call until an operation becomes
	// responsible for releasing the call from the limiter. If the reader panics during that time,
	// cutOff releases the call.
	admitted admission

	buffer []byte // belongs to the goroutine that is sending

	wake chan struct{} // capacity 1; signals that there is something to send
	room chan struct{} // capacity 1; signals that the reader may continue
	read chan error    // receives the reader's result when it exits
	lazyWriter

	mu sync.Mutex // guards the fields below
	// The field "pending" counts unanswered operations, and the field "unsent" counts the replies
	// in the buffers.
	pending, unsent int
	bytes           int // total request size of the pending operations
	// waits maps the ID of each operation that may wait to the function that cancels the operation.
	// These operations are not counted in the field "pending".
	waits    map[uint64]func(final bool)
	polls    pollReplies
	deferred deferredOps
	out      outgoing
	sealed   [][]byte // complete frames, which are sent before the contents of s.out
	corked   bool     // the reader is about to add more replies
	stalled  bool     // the reader is waiting for room
	sending  bool     // a goroutine is sending the previous contents of the buffers
	leaving  bool     // the writer is waiting for the operations in flight before exiting
	tally    tally
	ended    bool
}

// An admission records how the limiter has counted a call.
type admission uint8

const (
	admittedNone admission = iota
	admittedNormal
	admittedWaits // counted as a call that may wait
)

// shardState holds a stream's state for one shard. The fields are kept together because every
// operation needs all of the fields.
type shardState struct {
	session   *sessionRef // the stream's own session for the shard; belongs to the reader
	announced uint64      // the last epoch sent to the client; guarded by mu
}

// shardState returns the stream's state for a shard, allocating the state if necessary. Only the
// reader may call this method, and must call it before starting an operation on the shard.
func (s *stream) shardState(shard uint32) *shardState {
	if !s.shardStates.has(shard) {
		s.mu.Lock()
		defer s.mu.Unlock()
	}
	return s.shardStates.at(shard)
}

// perShard holds a small value for each shard, in pages that are allocated on demand.
type perShard[T any] struct{ pages [][]T }

const pageShards = 256

// has reports whether the page for a shard has been allocated.
func (p *perShard[T]) has(shard uint32) bool {
	page := int(shard / pageShards)
	return page < len(p.pages) && p.pages[page] != nil
}

func (p *perShard[T]) at(shard uint32) *T {
	page := int(shard / pageShards)
	for len(p.pages) <= page {
		p.pages = append(p.pages, nil)
	}
	if p.pages[page] == nil {
		p.pages[page] = make([]T, pageShards)
	}
	return &p.pages[page][shard%pageShards]
}

// serve runs a stream until the client ends it, the node stops or an error occurs.
func (g *grainService) serve(f wire.Stream) error {
	if refused := g.enter(); refused != nil {
		return g.transport.fail(f.Context(), refused)
	}
	defer g.streams.Add(-1)
	return g.newStream(f).serve()
}

func (g *grainService) newStream(f wire.Stream) *stream {
	s := &stream{
		grains: g, frames: f, fromNode: g.fromNode(f.Context()),
		wake: make(chan struct{}, 1), room: make(chan struct{}, 1), read: make(chan error, 1), most: g.window(),
	}
	s.beginAccess()
	return s
}

func (s *stream) serve() error {
	if c, ok := s.frames.(idleNotifier); ok {
		return s.serveLazily(c)
	}
	if err := s.hello(); err != nil {
		return err
	}
	s.grains.readers.Go(func() {
		defer s.forgetSessions()
		s.read <- s.readAll()
	})
	err := s.write()
	s.end()
	return err
}

// end marks the stream as ended. It wakes the reader in case the reader is waiting for room, and
// cancels the waiting operations.
func (s *stream) end() {
	s.mu.Lock()
	s.ended = true
	s.resumeDeferred()
	s.signal(s.room)
	s.cancelWaits()
}

func (s *stream) hello() error {
	if s.grains.backend.Shards() == 0 { // the node is waiting for its store, and the client will reconnect
		return s.grains.transport.fail(s.frames.Context(), failure.New(failure.StoreUnavailable, "%v", s.grains.backend.Ready()))
	}
	var cluster []byte
	var storeCopy string
	if s.grains.peers != nil {
		cluster, storeCopy = s.grains.peers.ClusterID(), s.grains.peers.StoreCopy()
	}
	var err error
	s.out.origins, err = wire.AppendHello(s.out.origins, &quernv1.StreamHello{
		Node: s.grains.backend.Name(), Shards: s.grains.backend.Shards(),
		Window: streamWindow, MaxFrameBytes: uint32(s.grains.maxFrame),
		Columns: true, ColumnPuts: s.grains.takesPuts(), ClusterId: cluster, StoreCopy: storeCopy, Polls: true,
		Batches: s.grains.commands != nil, WideBatches: s.grains.commands != nil,
	})
	s.wakeWriter()
	return err
}

// signal sends on c without blocking, because one pending signal is enough.
func (*stream) signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// readAll reads frames until the stream ends. It recovers from panics, because a bug must not
// crash the process. After a panic, the client gets no replies to the operations in flight.
func (s *stream) readAll() (err error) {
	finished := false
	defer func() {
		if !finished {
			err = s.cutOff(recover())
		}
	}()
	err = s.readFrames()
	finished = true
	return err
}

// cutOff ends a stream whose reader has panicked. A nil reason means that the reader has not
// panicked, but is exiting because a handler that the reader was running has called
// runtime.Goexit.
func (s *stream) cutOff(reason any) error {
	p := &panicked{value: reason, stack: debug.Stack()}
	if reason == nil {
		p.value = "the goroutine exited through runtime.Goexit"
	}
	e := s.grains.failure(s.frames.Context(), p)
	if s.admitted != admittedNone {
		s.grains.limiter.leaveAs(s.admitted == admittedWaits)
	}
	s.drop(e)
	s.cork(false) // the writer flushes the buffers on learning that the reader has ended
	err := s.refuse(e)
	if reason == nil {
		s.read <- err // readAll will not return, so deliver the reader's result here
		s.wakeWriter()
		if s.notifier != nil {
			err = <-s.result
		}
	}
	return err
}

// readFrames reads one frame at a time and starts its operations.
func (s *stream) readFrames() error {
	for {
		if !s.waitForRoom() {
			return nil
		}
		b, err := s.frames.Recv()
		if err != nil {
			return err
		}
		if len(b) > s.grains.maxFrame {
			return s.refuse(errTooLarge(s.grains.maxFrame))
		}
		s.now = time.Now()
		s.flushed, s.asked, s.waited, s.refused = s.now, 0, 0, 0
		s.noteForwarder()
		s.cork(true)
		err = wire.ReadRequest(b, s)
		s.openLate()
		s.submit()
		s.cork(false)
		if err == errOverWindow { //nolint:errorlint // begin returns it unwrapped
			s.wait(overWindowPause)
		}
		if err != nil {
			return s.refuse(refusal(err))
		}
		if err := s.flush(); err != nil {
			return err
		}
		if s.asked == s.refused {
			s.throttleEmpty()
		}
		s.throttleRefused()
		s.throttleBurst()
		s.yieldAfter(time.Since(s.now))
	}
}

// refusal returns the error that ends a stream because of a bad frame.
func refusal(err error) *failure.Error {
	if e, ok := errors.AsType[*failure.Error](err); ok {
		return e
	}
	return failure.New(failure.InvalidField, "invalid frame: %v", err)
}

func (s *stream) refuse(e *failure.Error) error {
	return s.grains.transport.fail(s.frames.Context(), e)
}

// waitForRoom waits until another operation may be started. It returns false if the stream has
// ended.
func (s *stream) waitForRoom() bool { return s.waitForRoomBeside(0) }

// waitForRoomBeside is like waitForRoom for a caller that has already counted its operations as
// pending. The argument is the number of those operations.
func (s *stream) waitForRoomBeside(own int) bool {
	s.mu.Lock()
	for !s.ended && s.full(own) {
		if len(s.shards) > 0 {
			s.mu.Unlock()
			s.submit() // gathered operations must run before they can free any room
			s.mu.Lock()
			continue
		}
		s.stall()
	}
	s.stalled = false
	ended := s.ended
	s.mu.Unlock()
	return !ended
}

// stall lets the writer send, and waits until the writer has sent something or the stream has
// ended. s.mu must be held, and is released while waiting.
func (s *stream) stall() {
	s.stalled = true
	corked := s.corked
	s.corked = false
	s.mu.Unlock()
	s.wakeWriter()
	<-s.room
	s.mu.Lock()
	s.corked = corked
}

// window returns the maximum number of unanswered requests on a stream: the client's window, plus
// one request to open and one to close a session for each shard.
func (g *grainService) window() int { return streamWindow + 2*int(g.backend.Shards()) }

// full reports whether the stream has no room for another operation. The argument is the number of
// pending operations that belong to the caller, which are left out of the count. s.mu must be
// held.
func (s *stream) full(own int) bool {
	n := s.pending + s.unsent - own
	return n >= s.most && s.unsent > 0 || n > 0 && s.bytes+s.out.len()+s.sealedBytes() > streamBytes || n >= streamMinShare && n >= s.grains.share()
}
