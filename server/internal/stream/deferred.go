package stream

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
)

// deferredOps holds the commands that batches have left, which continue as single operations. The
// reader cannot wait for room on their behalf, so they wait here, in order, while the stream has no
// room for their replies. They count against the stream's window. The stream's mu guards the fields.
type deferredOps struct {
	waiting []*operation
	large   int // the number of replies that have room reserved, apart from the reader's reservations
	// roomMade is closed when there may be more room. It is nil unless an interceptor waits for that.
	roomMade chan struct{}
}

// hasReplyRoom reports whether another large reply may be expected. The argument is the result of
// stream.buffered.
func (d *deferredOps) hasReplyRoom(buffered int) bool {
	return buffered/streamReply+d.large < streamReplies
}

// reserve reserves room for the operation's reply. s.mu must be held.
func (o *operation) reserve() {
	s := o.stream
	s.deferred.large++
	o.reserved = true
	o.bytes = o.bytes + streamReply
	s.bytes = s.bytes + streamReply
}

// awaitReplyRoom waits until another large reply may be expected. It fails if the stream or ctx ends
// first. s.mu must be held, and is released while waiting.
func (s *stream) awaitReplyRoom(ctx context.Context) *failure.Error {
	d := &s.deferred
	for !d.hasReplyRoom(s.buffered()) {
		switch {
		case s.ended:
			return ErrCutOff
		case ctx.Err() != nil:
			return failure.Wrap(ctx.Err(), failure.Canceled, "canceled while the connection had too many calls in flight")
		case d.roomMade == nil:
			d.roomMade = make(chan struct{})
		}
		made := d.roomMade
		s.mu.Unlock()
		select {
		case <-made:
		case <-ctx.Done():
		}
		s.mu.Lock()
	}
	return nil
}

// wakeInterceptors makes the callers of awaitReplyRoom look again.
func (d *deferredOps) wakeInterceptors() {
	if d.roomMade != nil {
		close(d.roomMade)
		d.roomMade = nil
	}
}

// startDeferred starts commands as single operations. Their requests have been charged to the stream.
func (b *batch) startDeferred(places []uint32) {
	s, ops := b.stream, make([]*operation, 0, len(places))
	defer func() { // also if the backend panics
		for _, place := range places {
			b.operation(place).Completed(0, ErrCutOff)
		}
		s.mu.Lock()
		s.deferred.waiting = append(s.deferred.waiting, ops...)
		s.resumeDeferred()
	}()
	for ; len(places) > 0; places = places[1:] {
		o := b.operation(places[0])
		if refused := o.adopt(b, &b.List[places[0]]); refused != nil {
			o.Completed(0, refused)
		} else {
			ops = append(ops, o)
		}
	}
}

// resumeDeferred starts the waiting operations for whose replies there is room, or fails all of them
// if the stream has ended. It must be called whenever replies have been sent. s.mu must be held, and
// this method unlocks it.
func (s *stream) resumeDeferred() {
	d := &s.deferred
	d.wakeInterceptors()
	if len(d.waiting) == 0 {
		s.mu.Unlock()
		return
	}
	n, buffered, ended := 0, s.buffered(), s.ended
	for _, o := range d.waiting {
		if o.reservesAtStart() && !ended {
			if !d.hasReplyRoom(buffered) {
				break
			}
			o.reserve()
		}
		n++
	}
	ops := d.waiting[:n]
	d.waiting = d.waiting[n:]
	if len(d.waiting) == 0 {
		d.waiting = nil
	}
	s.mu.Unlock()
	defer func() { // fails the operations that remain because the stream has ended or the backend has panicked
		for _, o := range ops {
			o.Completed(0, ErrCutOff)
		}
	}()
	for len(ops) > 0 && !ended {
		o := ops[0]
		ops = ops[1:]
		s.submit(&o.submission)
	}
}

// operation returns an empty operation that is answered in place of a command.
func (b *batch) operation(place uint32) *operation {
	o, _ := b.specs[place].calls.Get().(*operation)
	o.use = use{stream: b.stream, id: b.id, index: place, bytes: len(b.List[place].Request), batched: true}
	o.span = b.spans[place]
	return o
}

// replace makes a command run with the given request instead of its own, unless that is nil.
func (b *batch) replace(place uint32, allowed proto.Message) {
	if allowed == nil {
		return
	}
	if b.replaced == nil {
		b.replaced = make(map[uint32]proto.Message)
	}
	b.replaced[place] = allowed
}

// adopt fills in the operation from a command, which has already been authorized.
func (o *operation) adopt(b *batch, cmd *op.Command) *failure.Error {
	o.passage.MaybeApplied = cmd.MaybeApplied
	o.op.Info = cmd.Info
	shard, refused := o.decode(cmd.Request)
	switch {
	case refused != nil:
		return refused
	case shard != cmd.Shard:
		return failure.New(failure.InvalidField, "key belongs to shard %d, but its command names shard %d", shard, cmd.Shard)
	case o.op.MayWait():
		return failure.New(failure.InvalidField, "an operation that may wait cannot be part of a batch")
	}
	if allowed := b.replaced[o.index]; allowed != nil {
		proto.Reset(o.op.Request)
		proto.Merge(o.op.Request, allowed)
	}
	o.passage.Request = nil // the operation may outlive the batch
	to := &o.op
	to.Origin, to.Placed = handles.Origin{Shard: shard}, true
	o.deadline = b.Deadline
	if cmd.Session != nil {
		o.setSession(cmd.Session, invoke.Session{Number: cmd.Number, Settled: cmd.Settled, SettledOther: cmd.SettledOther})
	}
	return nil
}
