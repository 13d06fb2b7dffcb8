package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
)

// engine sends operations to nodes over streams. Callers add their operations to a stream's next
// frame, and the stream's writer sends whatever has accumulated, so concurrent callers share
// frames. The stream's reader delivers the replies.
type engine struct {
	options Options
	tokens  *tokens
	shards  uint32 // set before the first operation
	cluster []byte // the cluster's id, empty for a standalone node; set before the first operation
	groups  groupPool

	mu sync.Mutex // guards the fields below
	// streams holds nil for a stream that is down. The slice starts with the client's own streams,
	// which lead to the addresses passed to Dial; the field ownStreams is their number. The
	// remaining streams lead to shard owners. The field "turn" selects one of the client's own
	// streams; see nextTurn.
	streams    []*stream
	ownStreams int
	turn       uint
	routes     routes
	owners     owners
	queue      callList
	sessions   []*session // by shard; nil until a write needs a session
	// openBatches is indexed by shard.
	openBatches  []openBatches
	spareBatches []*batch
	spare        [][]byte // reusable frame buffers
	closed       bool
	dialErr      error // the last connection error, while no stream is open
	stats        Stats
	// timers holds the pending retry timers and their calls. A timer that retries opening a
	// session has a nil call.
	timers map[*time.Timer]*call
	// closing is the number of sessions that are being closed. sessionsClosed is closed when that
	// number reaches zero.
	closing        int
	sessionsClosed chan struct{}
}

// Stats holds a client's counters since it was created.
type Stats struct {
	// Operations is the number of completed operations, and Failed is the number of completed
	// operations that returned an error.
	Operations, Failed uint64
	// Retries is the number of attempts beyond the first attempt of each operation.
	Retries uint64
	// Frames is the number of frames sent. Under load, many operations share a frame.
	Frames uint64
	// Connects is the number of streams that were opened.
	Connects uint64
}

func newEngine(o Options) *engine {
	return &engine{
		options: o, timers: make(map[*time.Timer]*call), sessionsClosed: make(chan struct{}),
		routes: routes{stale: make(chan struct{}, 1)},
	}
}

// Bounds of the backoff between attempts.
const (
	minRetryPause = 5 * time.Millisecond
	maxRetryPause = time.Second
)

// run executes ops and returns when all of them have completed or ctx is done. It stores each
// operation's error in its Err field.
func (e *engine) run(ctx context.Context, ops []*handles.Operation) {
	g := e.groups.get(len(ops))
	for i, op := range ops {
		if err := g.add(i, op, e.shards); err != nil {
			g.refuse(i, err)
		}
	}
	if g.remaining > 0 {
		e.runGroup(ctx, g)
	}
	for i, op := range ops {
		g.calls[i].deliver(op)
	}
	e.groups.put(g)
}

// refuse fails call i without sending it.
func (g *group) refuse(i int, err error) {
	g.calls[i].state, g.calls[i].err = callAnswered, err
	g.remaining--
}

// runGroup sends the calls of g and returns when all of them have completed or ctx is done.
func (e *engine) runGroup(ctx context.Context, g *group) {
	d, bounded := ctx.Deadline()
	if bounded {
		g.deadline, g.retryUntil = d, d
	}
	if !bounded || e.options.Patience < 0 {
		g.retryUntil = time.Now().Add(e.options.Patience)
	}
	e.mu.Lock()
	g.turn = e.nextTurn()
	for i := range g.calls {
		if c := &g.calls[i]; c.state != callAnswered {
			e.begin(c)
		}
	}
	e.wakeWriters()
	e.mu.Unlock()
	if ctx.Done() == nil { // avoid a select, which would add a tenth to the cost of a call
		<-g.wake
		return
	}
	select {
	case <-g.wake:
	case <-ctx.Done():
		e.abandonGroup(ctx, g)
	}
}

// wakeWriters wakes the writer of each stream that has something to send.
func (e *engine) wakeWriters() {
	for _, st := range e.streams {
		if st != nil && (len(st.ready) > 0 || st.out.len() > 0 || len(st.cancels) > 0 || len(st.pending) > 0) {
			st.wakeWriter()
		}
	}
}

// abandonGroup fails the outstanding calls of a group whose context is done.
func (e *engine) abandonGroup(ctx context.Context, g *group) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.removeWaiting(g)
	for i := range g.calls {
		c := &g.calls[i]
		if c.listed { // abandoning an earlier call of the same batch has requeued c
			e.removeWaiting(g)
		}
		if c.state != callAnswered {
			e.abandon(c, contextEnded(ctx.Err()))
		}
	}
	e.wakeWriters() // settling sequence numbers may have unblocked other calls
	<-g.wake        // does not block, because all calls have completed
}

// abandon fails a call without waiting for the node's reply. If the call was already sent, the
// call's sequence number is settled only when the node's reply arrives, and the call's group must
// not be reused.
func (e *engine) abandon(c *call, err error) {
	before := c.state
	switch {
	case before == callInBatch && c.batch.id == 0: // not sent yet
		e.removeUnsent(c)
	case before == callInBatch || before == callDelayed:
		c.of.reusable = false
	}
	e.answer(c, err)
	if c.batch != nil {
		c.state = callAbandoned
		if c.waits {
			c.batch.stream.cancel(c.batch.id)
		}
	}
}

// removeWaiting removes the calls of a group from the lists in which they wait.
func (e *engine) removeWaiting(g *group) {
	own := func(c *call) bool { return c.of == g }
	e.queue.remove(own)
	seen := make(map[*session]struct{})
	for i := range g.calls {
		c := &g.calls[i]
		if _, done := seen[c.session]; c.state == callNeedsNumber && !done {
			c.session.remove(own)
			seen[c.session] = struct{}{}
		}
	}
}

// begin sends a call, or queues the call if it cannot be sent yet. The caller of begin, and of the
// methods below, must hold mu.
func (e *engine) begin(c *call) {
	switch {
	case e.closed:
		e.answer(c, errClosed)
	case e.dialErr != nil && e.options.Patience < 0:
		e.answer(c, unreached(c, e.dialErr))
	case c.method.Write && !c.idempotent && !e.ensureNumber(c):
	default:
		e.dispatch(c)
	}
}

// ensureNumber checks that a call can get a sequence number in the session on its shard. It
// returns false if the call has to wait for a number or has failed. A blocking call gets its
// number here; other calls get their numbers when their batch is sent.
func (e *engine) ensureNumber(c *call) bool {
	s := e.sessions[c.shard]
	if s == nil {
		s = &session{shard: c.shard}
		s.waits.reserved = 1
		e.sessions[c.shard] = s
	}
	c.session = s
	if c.number != 0 && c.generation == s.generation {
		return true
	}
	if c.number != 0 && c.maybeApplied {
		e.answer(c, c.verdict(errSessionGone))
		return false
	}
	c.number = 0
	all := s.sequence(c)
	if s.state == sessionOpen && all.waiting.first == nil && all.room() {
		if c.waits {
			c.number, c.generation = all.take(1), s.generation
		}
		return true
	}
	c.state = callNeedsNumber
	all.waiting.push(c)
	e.open(s)
	e.renumber(s)
	return false
}

// open asks the node to open the session s, unless s is already open or has already been
// requested.
func (e *engine) open(s *session) {
	st := e.owner(s.shard)
	if st == nil {
		st = e.anyStream()
	}
	if s.state == sessionNone && st != nil {
		s.state, s.opener = sessionOpening, st
		st.open(s.shard)
	}
}

// dispatch adds a call to a batch, or queues it until a stream has room.
func (e *engine) dispatch(c *call) {
	if e.queue.first != nil || !e.enqueue(c) {
		c.state = callQueued
		e.queue.push(c)
	}
}

// sharedFrame is the size up to which callers keep adding to one stream's next frame. Once the
// frame is larger, callers use another stream.
const sharedFrame = 16 << 10

// nextTurn selects the stream for a group. It keeps selecting the same stream as long as that
// stream's next frame is partly filled and still small. Otherwise nextTurn selects the next stream
// in round-robin order. For both the client and the node, handling a frame costs more than
// handling a typical operation, so using several streams pays off only under load.
func (e *engine) nextTurn() uint {
	n := uint(e.ownStreams)
	if n == 0 {
		return 0
	}
	if st := e.streams[e.turn%n]; st == nil || !st.hasRoom() {
		e.turn++
	}
	return e.turn
}

// pickStream returns a stream with room for c, preferring the stream that nextTurn selected for
// c's group. pickStream returns a stream to a stopping node only if there is no alternative.
func (e *engine) pickStream(c *call) *stream {
	var last *stream
	n := uint(e.ownStreams)
	for i := range uint(len(e.streams)) {
		at := i
		if i < n {
			at = (c.of.turn + i) % n
		}
		switch st := e.streams[at]; {
		case st == nil || st.full():
		case !st.stopping:
			return st
		case last == nil:
			last = st
		}
	}
	return last
}

// hasOtherNode reports whether there is a stream to a node that is not stopping.
func (e *engine) hasOtherNode() bool {
	return slices.ContainsFunc(e.streams, func(st *stream) bool { return st != nil && !st.stopping })
}

// anyStream returns an open stream, preferably to a node that is not stopping. It returns nil if
// no stream is open.
func (e *engine) anyStream() *stream {
	var last *stream
	for _, st := range e.streams {
		if st != nil && !st.stopping {
			return st
		}
		if last == nil {
			last = st
		}
	}
	return last
}

// drainQueue sends as many queued calls as the streams have room for.
func (e *engine) drainQueue() {
	for c := e.queue.pop(); c != nil; c = e.queue.pop() { // pop first, because enqueue may put c in another list
		if s := c.session; s != nil && c.number != 0 && c.generation != s.generation {
			e.begin(c) // the call's session was replaced while the call was queued
		} else if !e.enqueue(c) {
			e.queue.pushFront(c)
			return
		}
	}
}

// resumeWaiting sends the calls that were waiting for the session or for a sequence number.
func (e *engine) resumeWaiting(s *session) {
	for _, all := range [...]*sequence{&s.nonBlocking, &s.waits} {
		for s.state == sessionOpen && all.waiting.first != nil {
			if !all.room() {
				e.renumber(s)
				break
			}
			c := all.waiting.pop()
			if c.waits {
				c.number, c.generation = all.take(1), s.generation
			}
			e.dispatch(c)
		}
	}
}

// onReply handles the node's reply to a call.
func (e *engine) onReply(c *call, st *stream, reply []byte, err *failure.Error) {
	c.leaveBatch()
	if c.state == callAbandoned {
		e.settle(c)
		return
	}
	c.origin = e.owners.of(&st.owners, c.shard)
	if err == nil {
		g := c.of
		c.reply.from = uint32(len(g.replies))
		g.replies = append(g.replies, reply...)
		c.reply.to = uint32(len(g.replies))
		e.answer(c, nil)
		return
	}
	if c.method == handles.GrainPoll && !st.hello.GetPolls() {
		err = wire.NoPolls(st.hello.GetNode())
	}
	e.updateOwner(err.Owner)
	st.stopping = st.stopping || err.Reason == failure.Stopping
	e.onError(c, err)
}

// onBatchReply is the fast path of onReply for a batch in which every call succeeded.
func (e *engine) onBatchReply(b *batch, st *stream, replies [][]byte) {
	origin := e.owners.of(&st.owners, b.shard)
	e.stats.Operations += uint64(len(b.calls))
	if !b.calls[0].waits {
		st.outstanding -= len(b.calls)
	}
	// The calls are no longer in the CPU cache. This loop is kept short so that the CPU can fetch
	// many calls from memory in parallel.
	for _, c := range b.calls {
		if c.state != callInBatch { // the call was abandoned, and was counted as completed then
			e.stats.Operations--
		}
	}
	for i, c := range b.calls {
		if c.state != callInBatch {
			continue
		}
		g := c.of
		c.origin, c.state = origin, callAnswered
		c.reply.from = uint32(len(g.replies))
		g.replies = append(g.replies, replies[i]...)
		c.reply.to = uint32(len(g.replies))
		if g.remaining--; g.remaining == 0 {
			g.wake <- struct{}{}
		}
	}
	if s := e.sessions[b.shard]; b.writes > 0 && b.generation == s.generation && s.nonBlocking.settleRange(b.first, b.writes) {
		e.resumeWaiting(s)
	}
}

// answer completes a call with err, which is nil for success.
func (e *engine) answer(c *call, err error) {
	c.state, c.err = callAnswered, err
	e.stats.Operations++
	if err != nil {
		e.stats.Failed++
	}
	if c.batch == nil {
		e.settle(c)
	}
	if g := c.of; g.remaining > 0 {
		if g.remaining--; g.remaining == 0 {
			g.wake <- struct{}{}
		}
	}
}

// settle marks a call's sequence number as settled, which means that no caller needs the call's
// result any more.
func (e *engine) settle(c *call) {
	s := c.session
	if s == nil || c.number == 0 || c.generation != s.generation {
		return
	}
	n := c.number
	c.number = 0
	if s.sequence(c).settle(n) {
		e.resumeWaiting(s)
	}
}
