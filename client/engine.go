package client

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// engine sends operations to nodes over streams. A caller encodes its operations as a round, and
// adds the round to a stream in one piece, or in several pieces if the shards have different
// owners. The stream's writer numbers the writes, and sends whatever has accumulated as one wide
// batch, so concurrent callers share frames. The stream's reader stores the replies in the round,
// and wakes the caller after the last one.
//
// A command leaves that path if it blocks, if it has to wait for a stream or a sequence number, or
// if it fails. It then gets a call, which the engine queues and retries individually. Whenever a
// call is ready to be sent, it joins a stream as a piece of its own.
type engine struct {
	options Options
	tokens  *tokens
	shards  uint32 // set before the first operation
	cluster []byte // the cluster's id, empty for a standalone node; set before the first operation
	rounds  roundPool
	doubts  chan struct{} // Client.doubts

	mu sync.Mutex // guards the fields below
	// streams holds nil for a stream that is down. The slice starts with the client's own streams,
	// which lead to the addresses passed to Dial; the field ownStreams is their number. The
	// remaining streams lead to shard owners. The field "turn" selects one of the client's own
	// streams; see nextTurn.
	streams      []*stream
	ownStreams   int
	turn         uint
	routes       routes
	owners       owners
	queue        callList
	sessions     []*session // by shard; nil until a write needs a session
	draft        draft
	reply        wire.BatchReply // the reply that a reader is handling
	spareBatches []*batch
	spare        [][]byte // reusable frame buffers
	closed       bool
	stranded     bool  // none of the client's own streams is open, and an attempt to open one has failed
	withdrawing  bool  // a timer will make the streams send withdrawals
	dialErr      error // the last connection error, while no stream is open
	stats        Stats
	// timers holds the pending retry timers and their calls. A timer for anything else
	// has a nil call.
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
	// Retries is the number of tries beyond the first try of each operation.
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

// Bounds of the backoff between tries.
const (
	minRetryPause = 5 * time.Millisecond
	maxRetryPause = time.Second
)

// run executes ops and returns when all of them have completed or ctx is done. It stores each
// operation's error in its Err field.
func (e *engine) run(ctx context.Context, info *callinfo.Info, ops []*handles.Operation) {
	r := e.rounds.get(len(ops))
	for i, op := range ops {
		if err := r.add(i, op); err != nil {
			r.refuse(i, err)
		}
	}
	if r.remaining > 0 {
		e.runRound(ctx, info, r)
	}
	for i, op := range ops {
		r.deliver(i, op)
	}
	e.rounds.put(r)
}

// runRound sends the commands of r and returns when all of them have completed or ctx is done.
func (e *engine) runRound(ctx context.Context, info *callinfo.Info, r *round) {
	if !r.setInfo(info.Claims()) {
		return
	}
	d, bounded := ctx.Deadline()
	if bounded {
		r.deadline, r.retryUntil = d, d
	}
	if !bounded || e.options.Patience < 0 {
		r.retryUntil = time.Now().Add(e.options.Patience)
	}
	e.mu.Lock()
	e.submit(r)
	e.mu.Unlock()
	e.await(ctx, r)
}

// await returns when all commands of a submitted round have completed. It fails those that remain when ctx is done.
func (e *engine) await(ctx context.Context, r *round) {
	if ctx.Done() == nil { // avoid a select, which would add a tenth to the cost of a call
		<-r.wake
		return
	}
	select {
	case <-r.wake:
	case <-ctx.Done():
		e.abandonRound(r, contextEnded(ctx.Err()))
		<-r.wake // all commands have completed
	}
}

// abandonRound fails the outstanding commands of a round with err.
func (e *engine) abandonRound(r *round, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	// The commands in flight come first, because settling the numbers of the others could renumber
	// and queue one of them.
	for i := range r.commands {
		if r.commands[i].state == commandSent {
			e.abandon(r.call(i), err)
		}
	}
	r.removeWaiting()
	for i := range r.commands {
		if state := r.commands[i].state; state != commandAnswered && state != commandAbandoned {
			e.abandon(r.call(i), err)
		}
	}
}

// shard returns the shard of a command.
func (e *engine) shard(c *command) uint32 { return uint32(c.hash) & (e.shards - 1) }

// submit divides a new round into pieces, and adds each piece to its stream. The caller of submit,
// and of the methods below, must hold mu.
func (e *engine) submit(r *round) {
	r.turn = e.nextTurn()
	for i := 0; i < len(r.commands); {
		var st *stream
		if !r.hasCall(i) && !e.closed && e.queue.first == nil {
			st = e.streamFor(r, i)
		}
		if st == nil {
			if c := r.call(i); c.state != commandAnswered {
				e.begin(c)
			}
			i++
			continue
		}
		end := min(len(r.commands), i+st.room())
		if len(r.calls) > 0 || len(e.routes.shards) > 0 {
			for next := i + 1; next < end; next++ {
				if r.hasCall(next) || e.streamFor(r, next) != st {
					end = next
				}
			}
		}
		st.push(piece{of: r, from: i, to: end})
		i = end
	}
}

// abandon fails a call without waiting for the node's reply. If the call was already sent, the
// call's sequence number is settled only when the node's reply arrives. If the call is pending, the
// stream's writer skips it.
func (e *engine) abandon(c *call, err error) {
	if c.state == commandPending || c.state == commandSent || c.state == commandDelayed {
		c.of.reusable = false
	}
	if c.state != commandSent {
		e.answer(c, err)
		return
	}
	c.state = commandAbandoned
	e.noteAbandoned(c.command, c.waits)
	e.withdrawLater()
	if c.waits {
		c.batch.stream.cancel(c.batch.id)
	}
	e.report(c, err)
}

// removeWaiting removes the calls of a round from the lists in which they wait.
func (r *round) removeWaiting() {
	for i := range r.calls {
		if c := &r.calls[i]; c.list != nil {
			c.list.unlink(c)
		}
	}
}

// begin sends a call, or queues the call if it cannot be sent yet.
func (e *engine) begin(c *call) {
	switch {
	case e.closed:
		e.answer(c, errClosed)
	case e.dialErr != nil && e.options.Patience < 0:
		e.answer(c, unreached(c, e.dialErr))
	case c.numbered && !e.ensureNumber(c):
	default:
		e.dispatch(c)
	}
}

// ensureNumber gives a call a sequence number in the session on its shard, unless the call has one.
// It returns false if the call has to wait for a number or has failed.
func (e *engine) ensureNumber(c *call) bool {
	shard := e.shard(c.command)
	s := e.sessions[shard]
	if s == nil {
		s = &session{shard: shard}
		s.waits.headroom = 1
		e.sessions[shard] = s
	}
	s.waited = s.waited || c.waits
	if c.number != 0 && c.generation == s.generation {
		return true
	}
	if c.number != 0 && c.maybeApplied {
		e.answer(c, c.verdict(errSessionGone))
		return false
	}
	c.number = 0
	all := s.sequence(c.waits)
	overflows := c.waits && (s.overflow.first() != nil || !s.hasOrdinary())
	if s.state == sessionOpen && all.waiting.first == nil && all.room() && !overflows {
		c.number, c.generation = all.take(), s.generation
		return true
	}
	c.state = commandNeedsNumber
	all.waiting.push(c)
	e.open(s)
	e.resumeWaiting(s)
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

// dispatch adds a call to a stream, or queues it until a stream has room.
func (e *engine) dispatch(c *call) {
	if e.queue.first != nil || !e.enqueue(c) {
		c.state = commandQueued
		e.queue.push(c)
	}
}

// enqueue adds a call to a stream. It returns false if no stream has room.
func (e *engine) enqueue(c *call) bool {
	st := e.streamFor(c.of, c.index)
	if st == nil {
		return false
	}
	c.state = commandPending
	st.push(piece{of: c.of, from: c.index, to: c.index + 1, call: c})
	return true
}

// sharedFrame is the size up to which callers keep adding to one stream's next frame. Once the
// frame is larger, callers use another stream.
const sharedFrame = 16 << 10

// nextTurn selects the stream for a round. It keeps selecting the same stream as long as that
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

// streamFor returns a stream with room for command i of a round, or nil if there is none. It
// prefers the stream to the shard's owner, and then the stream that nextTurn selected for the
// round. It returns a stream that is not usable only if no stream is.
func (e *engine) streamFor(r *round, i int) *stream {
	if st := e.owner(e.shard(&r.commands[i])); st != nil {
		return st
	}
	var last *stream
	n := uint(e.ownStreams)
	for at := range uint(len(e.streams)) {
		if at < n {
			at = (r.turn + at) % n
		}
		switch st := e.streams[at]; {
		case st == nil || st.full():
		case st.usable():
			return st
		case last == nil:
			last = st
		}
	}
	if e.hasOtherNode() {
		return nil
	}
	return last
}

// hasOtherNode reports whether any stream is usable.
func (e *engine) hasOtherNode() bool {
	return slices.ContainsFunc(e.streams, (*stream).usable)
}

// anyStream returns an open stream, preferably a usable one. It returns nil if no stream is open.
func (e *engine) anyStream() *stream {
	var last *stream
	for _, st := range e.streams {
		if st.usable() {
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
	for e.queue.first != nil && e.enqueue(e.queue.first) {
		e.queue.pop()
	}
}

// resumeWaiting sends the calls that were waiting for the session or for a sequence number.
func (e *engine) resumeWaiting(s *session) {
	if s.state != sessionOpen {
		return
	}
	for all := &s.nonBlocking; all.waiting.first != nil && all.room(); {
		e.sendNumbered(s, all.waiting.pop())
	}
	e.resumeWaits(s)
}

// sendNumbered gives a call the next number of its sequence, which must have room, and sends the call.
func (e *engine) sendNumbered(s *session, c *call) {
	c.number, c.generation = s.sequence(c.waits).take(), s.generation
	e.dispatch(c)
}

// answer fails a call that is not in flight.
func (e *engine) answer(c *call, err error) {
	c.state = commandAnswered
	e.noteAbandoned(c.command, c.waits)
	e.settle(c.command, c.waits)
	e.report(c, err)
}

// report stores the error of a call, and wakes the caller if the call was the last of its round.
func (e *engine) report(c *call, err error) {
	c.err = err
	e.stats.Operations++
	e.stats.Failed++
	r := c.of
	r.remaining--
	if r.remaining == 0 {
		r.wake <- struct{}{}
	}
}

// settle marks a command's sequence number as settled, which means that no caller needs the
// command's result any more. The argument "waits" selects the sequence.
func (e *engine) settle(c *command, waits bool) {
	if c.number == 0 {
		return
	}
	s, n := e.sessions[e.shard(c)], c.number
	c.number = 0
	if c.generation != s.generation {
		return
	}
	if waits { // a number that is settled out of order can also let the window pass the oldest one
		s.waits.settle(n)
		s.waits.untold++
		e.resumeWaiting(s)
	} else if s.nonBlocking.settle(n) && (s.nonBlocking.waiting.first != nil || s.waited) {
		e.resumeWaiting(s)
	}
}
