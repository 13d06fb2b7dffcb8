package client

import (
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// call is the client's state for one operation. The calling goroutine encodes the request and
// decodes the reply; in between, the call is guarded by engine.mu. The fields that every call uses
// come first, so that they share a cache line.
type call struct {
	of    *group
	batch *batch // set from enqueue until the reply arrives
	// session is the session in which the call is numbered. It is nil for reads and for operations
	// with an idempotency key.
	session *session
	origin  *handles.Origin // the node that replied; nil until then
	// request and reply locate the encoded messages in the group's buffers.
	request, reply span
	shard          uint32
	offset         uint32 // the call's sequence number minus the first number of its batch
	state          callState
	idempotent     bool // the call has an idempotency key
	waits          bool // the call may block on other operations
	// maybeApplied is true if an earlier attempt may have been applied.
	maybeApplied bool
	attempts     int32

	next   *call // the next call in a callList
	method *handles.Method
	number uint64
	// generation identifies the session that assigned the call's sequence number. That number is
	// meaningless in a later session.
	generation uint32
	listed     bool // the call is in a callList
	err        error
}

// span is a range of bytes in a buffer.
type span struct{ from, to uint32 }

func (s span) of(b []byte) []byte { return b[s.from:s.to:s.to] }

func (s span) len() int { return int(s.to - s.from) }

type callState uint8

const (
	callQueued      callState = iota // waiting for a stream, or for room on one
	callNeedsNumber                  // waiting for a session or a sequence number
	callInBatch                      // in a batch
	callDelayed                      // waiting for its next attempt
	callAnswered                     // completed
	callAbandoned                    // the caller gave up while the call was in a batch
)

// group is the set of calls that one caller is waiting for.
type group struct {
	calls []call
	// requests holds the encoded requests, each framed as in a batch, and replies holds the
	// encoded replies.
	requests, replies []byte
	// deadline is the caller's deadline, or zero if the caller has none. retryUntil is the retry
	// deadline, after which no attempt starts.
	deadline, retryUntil time.Time
	remaining            int  // calls that have not completed
	turn                 uint // selects the stream; see engine.nextTurn
	wake                 chan struct{}
	addOne               quernv1.CounterServiceAddRequest // see compact
	// reusable is true if no timer or batch will refer to the calls once all the calls have
	// completed.
	reusable bool
}

// add initializes call i from op. It fails if the request cannot be encoded.
func (g *group) add(i int, op *handles.Operation, shards uint32) error {
	c := &g.calls[i]
	c.of, c.method, c.idempotent, c.waits, c.shard = g, op.Method, op.IdempotencyKey != "", op.MayWait(), keyspace.Shard(op.Key, shards)
	b, start := wire.BeginBatchRequest(g.requests)
	b, err := codec.Append(b, g.compact(op.Request))
	if err != nil {
		return failure.Wrap(err, failure.InvalidField, "cannot encode the request: %v", err)
	}
	c.request.from = uint32(len(g.requests))
	g.requests = wire.End(b, start)
	c.request.to = uint32(len(g.requests))
	return nil
}

// compact returns an equivalent but smaller request. A request that adds 1 can omit the delta
// field. The node needs more time to decode that field than to decode all the other fields.
func (g *group) compact(request proto.Message) proto.Message {
	q, ok := request.(*quernv1.CounterServiceAddRequest)
	if !ok || q.Delta == nil || *q.Delta != 1 || q.Min != nil || q.Max != nil || q.Saturate || q.Guard != nil || q.IdempotencyKey != "" {
		return request
	}
	g.addOne.Key = q.Key
	return &g.addOne
}

// deliver copies the call's result into the operation.
func (c *call) deliver(op *handles.Operation) {
	op.Err, op.Method = c.err, c.method // if the node required another method, the next call uses that method too
	if c.origin != nil {
		op.Origin = *c.origin
	}
	if c.err != nil {
		return
	}
	if err := codec.Unmarshal(c.reply.of(c.of.replies), op.Reply); err != nil {
		op.Err = failure.Wrap(err, failure.OutcomeUnknown, "cannot decode the reply: %v", err)
	}
}

// groupPool recycles the groups of one engine. Engines do not share a pool, because a channel that
// was created in a synctest bubble must not be used outside it.
type groupPool struct{ free sync.Pool }

func (p *groupPool) get(n int) *group {
	g, ok := p.free.Get().(*group)
	if !ok {
		g = &group{wake: make(chan struct{}, 1)}
	}
	if cap(g.calls) < n {
		g.calls = make([]call, n)
	}
	g.calls, g.remaining, g.reusable = g.calls[:n], n, true
	return g
}

// A group that exceeds maxKeptCalls or maxKeptBytes is not recycled.
const (
	maxKeptCalls = 1024
	maxKeptBytes = 256 << 10
)

// put recycles a group whose calls have all completed.
func (p *groupPool) put(g *group) {
	if !g.reusable || cap(g.calls) > maxKeptCalls || cap(g.requests)+cap(g.replies) > maxKeptBytes {
		return
	}
	clear(g.calls)
	g.requests, g.replies = g.requests[:0], g.replies[:0]
	g.deadline, g.retryUntil = time.Time{}, time.Time{}
	p.free.Put(g)
}

// callList is a first-in, first-out list of calls.
type callList struct{ first, last *call }

func (l *callList) push(c *call) {
	c.next, c.listed = nil, true
	if l.last == nil {
		l.first = c
	} else {
		l.last.next = c
	}
	l.last = c
}

func (l *callList) pushFront(c *call) {
	c.next, c.listed, l.first = l.first, true, c
	if l.last == nil {
		l.last = c
	}
}

func (l *callList) pop() *call {
	c := l.first
	if c == nil {
		return nil
	}
	l.first = c.next
	if l.first == nil {
		l.last = nil
	}
	c.next, c.listed = nil, false
	return c
}

// remove removes the calls for which the callback returns true.
func (l *callList) remove(drop func(*call) bool) {
	all := *l
	*l = callList{}
	for c := all.pop(); c != nil; c = all.pop() {
		if !drop(c) {
			l.push(c)
		}
	}
}
