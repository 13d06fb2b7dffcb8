package client

import (
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// round is the set of operations that one caller is waiting for. The calling goroutine encodes the
// requests and decodes the replies; in between, the round is guarded by engine.mu.
type round struct {
	commands []command
	// calls is empty as long as no command has needed a call. After that, it has one element per
	// command, and the elements that are not in use are zero.
	calls []call
	// requests holds the encoded requests in the order of the commands, each enclosed as in a
	// batch. The field "replies" holds the encoded replies.
	requests, replies []byte
	// info is the encoded metadata and trace context of all commands.
	info      []byte
	remaining int // commands that have not completed
	wake      chan struct{}
	// deadline is the caller's deadline, or zero if the caller has none. retryUntil is the retry
	// deadline, after which no try starts.
	deadline, retryUntil time.Time
	turn                 uint // selects the stream; see engine.nextTurn
	// reusable is true if no timer or stream will refer to the round once all of its commands have
	// completed.
	reusable bool
	addOne   quernv1.CounterServiceAddRequest // see compact
}

// command is what the client has to know about an operation that is sent at once and succeeds. The
// state that any other operation needs is in a [call].
type command struct {
	method *handles.Method
	origin *handles.Origin // the node that replied; nil until then
	// number is the sequence number, or 0 if the command has none. The field "generation"
	// identifies the session that assigned the number, which is meaningless in a later session.
	number uint64
	// request and reply locate the encoded messages in the round's buffers.
	request, reply span
	generation     uint32
	hash           uint16 // as in wire.Command
	state          commandState
	// numbered is true if the command needs a sequence number, which is the case for a write
	// without an idempotency key.
	numbered bool
}

type commandState uint8

const (
	commandPending     commandState = iota // waiting for the writer of its stream
	commandSent                            // encoded in a frame
	commandQueued                          // waiting for a stream, or for room on one
	commandNeedsNumber                     // waiting for a session or a sequence number
	commandDelayed                         // waiting for its next try
	commandAnswered                        // completed
	commandAbandoned                       // the caller gave up after the command was sent
)

// span is a range of bytes in a buffer.
type span struct{ from, to uint32 }

func (s span) of(b []byte) []byte { return b[s.from:s.to:s.to] }

func (s span) len() int { return int(s.to - s.from) }

// add initializes command i from op. It fails if the request cannot be encoded.
func (r *round) add(i int, op *handles.Operation) error {
	b, start := wire.BeginBatchRequest(r.requests)
	b, err := codec.Append(b, r.compact(op.Request))
	if err != nil {
		return failure.Wrap(err, failure.InvalidField, "cannot encode the request: %v", err)
	}
	c := &r.commands[i]
	c.request.from = uint32(len(r.requests))
	r.requests = wire.End(b, start)
	c.request.to = uint32(len(r.requests))
	c.method, c.numbered = op.Method, op.Method.Write && op.IdempotencyKey == ""
	c.hash = uint16(keyspace.Shard(op.Key, keyspace.MaxShards))
	if op.Method.Waits && op.MayWait() {
		blocking := r.call(i)
		blocking.waits, blocking.began = true, time.Now()
	}
	return nil
}

// compact returns an equivalent but smaller request. A request that adds 1 can omit the delta
// field. The node needs more time to decode that field than to decode all the other fields.
func (r *round) compact(request proto.Message) proto.Message {
	q, ok := request.(*quernv1.CounterServiceAddRequest)
	if !ok || q.Delta == nil || *q.Delta != 1 || q.Min != nil || q.Max != nil || q.Saturate || q.Ttl != nil || q.Guard != nil || q.IdempotencyKey != "" {
		return request
	}
	r.addOne.Key = q.Key
	return &r.addOne
}

// refuse fails command i before the round is submitted.
func (r *round) refuse(i int, err error) {
	c := r.call(i)
	c.state, c.err = commandAnswered, err
	r.remaining--
}

// setInfo stores the metadata and the trace context. If they are invalid, setInfo fails all
// commands and returns false.
func (r *round) setInfo(info *callinfo.Info) bool {
	if info == nil {
		return true
	}
	err := info.Err()
	switch {
	case err != nil:
	case info.Meta == "" && info.Route == 0 && tracing.Unsampled(info):
		r.info = append(r.info, unsampledInfo...)
		return true
	default:
		r.info = info.Append(r.info)
		return true
	}
	for i := range r.commands {
		if r.err(i) == nil {
			r.refuse(i, err)
		}
	}
	return false
}

// hasCall reports whether command i has a call.
func (r *round) hasCall(i int) bool { return len(r.calls) > 0 && r.calls[i].command != nil }

// call returns the call of command i, creating it if necessary.
func (r *round) call(i int) *call {
	if len(r.calls) == 0 {
		r.calls = slices.Grow(r.calls, len(r.commands))[:len(r.commands)]
	}
	c := &r.calls[i]
	if c.command == nil {
		c.command = &r.commands[i]
		c.of = r
		c.index = i
		if c.state == commandSent {
			c.tries = 1
		}
	}
	return c
}

// message returns a command's encoded request, without the tag and length that enclose it.
func (r *round) message(c *command) []byte {
	b := c.request.of(r.requests)[1:] // skip the tag
	for b[0] >= 1<<7 {                // skip the length
		b = b[1:]
	}
	return b[1:]
}

// err returns the error of command i, which has completed.
func (r *round) err(i int) error {
	if len(r.calls) == 0 {
		return nil
	}
	return r.calls[i].err
}

// deliver copies the result of command i into the operation.
func (r *round) deliver(i int, op *handles.Operation) {
	c := &r.commands[i]
	if c.origin != nil {
		op.Origin = *c.origin
	}
	if c.method != nil {
		op.Method = c.method // if the node required another method, the next call uses that method too
	}
	op.Err = r.err(i)
	if op.Err != nil {
		return
	}
	if err := decode(c.reply.of(r.replies), op.Reply); err != nil {
		op.Err = failure.Wrap(err, failure.OutcomeUnknown, "cannot decode the reply: %v", err)
	}
}

// decode is like codec.Unmarshal, but faster for the most frequent replies. A message's own Reset
// method makes an atomic write, which costs more than decoding such a reply.
func decode(b []byte, reply proto.Message) error {
	switch m := reply.(type) {
	case *quernv1.CounterServiceAddResponse:
		*m = quernv1.CounterServiceAddResponse{}
		return m.UnmarshalVT(b)
	case *quernv1.CounterServiceGetResponse:
		*m = quernv1.CounterServiceGetResponse{}
		return m.UnmarshalVT(b)
	case *quernv1.MapServicePutResponse:
		*m = quernv1.MapServicePutResponse{}
		return m.UnmarshalVT(b)
	case *quernv1.MapServiceGetResponse:
		*m = quernv1.MapServiceGetResponse{}
		return m.UnmarshalVT(b)
	case *quernv1.GrainReply:
		*m = quernv1.GrainReply{}
		return m.UnmarshalVT(b)
	default:
		return codec.Unmarshal(b, reply)
	}
}

// roundPool recycles the rounds of one engine. Engines do not share a pool, because a channel that
// was created in a synctest bubble must not be used outside it.
type roundPool struct{ free sync.Pool }

// get returns a round of n zero commands.
func (p *roundPool) get(n int) *round {
	r, ok := p.free.Get().(*round)
	if !ok {
		r = &round{wake: make(chan struct{}, 1)}
	}
	if cap(r.commands) < n {
		r.commands = make([]command, n)
	}
	r.commands = r.commands[:n]
	r.remaining = n
	r.reusable = true
	return r
}

// A round that exceeds maxKeptCommands or maxKeptBytes is not recycled.
const (
	maxKeptCommands = 1024
	maxKeptBytes    = 256 << 10
)

// put recycles a round whose commands have all completed.
func (p *roundPool) put(r *round) {
	if !r.reusable || cap(r.commands) > maxKeptCommands || cap(r.requests)+cap(r.replies) > maxKeptBytes {
		return
	}
	clear(r.commands)
	clear(r.calls)
	r.calls, r.info = r.calls[:0], r.info[:0]
	r.requests, r.replies = r.requests[:0], r.replies[:0]
	r.deadline, r.retryUntil = time.Time{}, time.Time{}
	p.free.Put(r)
}
