package server

import (
	"slices"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
)

// This file answers the commands of a batch, and starts the commands that the backend has left.
// Only the goroutine that holds the batch calls these methods.

// replyOverhead is what a batch reply usually needs for each command, besides the command's reply.
const replyOverhead = 3

// answer sends the results of finished commands, and starts those that were left as single
// operations. For a forwarded batch, the forwarding node starts those commands instead. The argument
// last is true if no other command of the batch remains.
func (b *streamBatch) answer(places []uint32, last bool) {
	if len(places) == 0 {
		return
	}
	s := b.stream
	b.answered += len(places)
	deferred, deferredBytes, replyBytes := b.places[:0], 0, 0
	s.mu.Lock()
	for _, place := range places {
		cmd := &b.List[place]
		if cmd.Left && b.Hops == 0 {
			deferred = append(deferred, place)
			deferredBytes += b.deferredBytes(place)
		} else if cmd.Epoch != 0 && cmd.Epoch != s.shardStates.at(cmd.Shard).announced {
			s.origin(&handles.Origin{Node: cmd.Node, Shard: cmd.Shard, Epoch: cmd.Epoch})
		}
		replyBytes += len(cmd.Reply)
	}
	b.places = deferred
	if replyBytes <= frameReplies {
		s.out.replies = slices.Grow(s.out.replies, replyBytes+replyOverhead*len(places))
	}
	switch {
	case len(deferred) == len(places):
	case len(places) == len(b.List) && (replyBytes <= frameReplies || !b.wide):
		b.appendReply(allPlaces[:len(places)], false)
	default:
		b.appendPartialReplies(places)
	}
	if len(deferred) > 0 {
		s.grains.limiter.inFlight.Add(int64(len(deferred))) // skip the limit check, because these commands were admitted with their batch
	}
	released := -deferredBytes
	if last {
		if released += b.bytes; b.admitted {
			s.tally.finished++
		}
	}
	if !s.corked {
		s.flushTally()
	}
	s.answeredSome(len(places)-len(deferred), released)
	if len(deferred) > 0 {
		b.startDeferred(deferred)
	}
}

// appendPartialReplies appends partial replies for the given commands, each of about frameReplies
// bytes at most. It omits the commands that get their own replies. s.mu must be held.
func (b *streamBatch) appendPartialReplies(places []uint32) {
	some, size := make([]uint32, 0, len(places)), 0
	for i, place := range places {
		if cmd := &b.List[place]; !cmd.Left || b.Hops > 0 {
			some, size = append(some, place), size+len(cmd.Reply)
		}
		if len(some) > 0 && (size >= frameReplies || i == len(places)-1) {
			b.appendReply(some, true)
			some, size = some[:0], 0
		}
	}
}

// appendReply appends a reply for the given commands to the stream's buffers, and counts the results
// in the metrics. s.mu must be held.
func (b *streamBatch) appendReply(places []uint32, partial bool) {
	s := b.stream
	s.seal()
	out, start := wire.BeginBatchReply(s.out.replies, b.id)
	others := false
	for _, place := range places {
		var (
			at    int
			reply []byte
		)
		if cmd := &b.List[place]; cmd.Left || cmd.Err != nil {
			others = true
		} else {
			reply = cmd.Reply
			s.countSucceeded(b.specs[place].metrics)
		}
		out, at = wire.BeginReply(out)
		out = append(wire.EndAhead(out, at, len(reply)), reply...)
	}
	if others {
		out = b.appendOthers(out, places)
	}
	if partial {
		out = wire.AppendPlaces(out, places)
	}
	s.out.replies = wire.End(out, start)
}

// appendOthers appends the errors of the given commands, and the places of those that were left.
func (b *streamBatch) appendOthers(out []byte, places []uint32) []byte {
	for _, place := range places {
		switch cmd, spec := &b.List[place], b.specs[place]; {
		case cmd.Left:
			out = wire.AppendLater(out, place)
		case cmd.Err != nil:
			if out = wire.AppendBatchError(out, int(place), cmd.Err); spec != nil && b.admitted {
				spec.metrics.fail(cmd.Err.Reason)
			}
		}
	}
	return out
}

// deferredBytes returns the size that is charged to the stream for a command that continues as a
// single operation.
func (b *streamBatch) deferredBytes(place uint32) int {
	if b.specs[place].large {
		return len(b.List[place].Request) + streamReply
	}
	return len(b.List[place].Request)
}

// startDeferred starts commands as single operations. It submits consecutive commands of one shard
// together.
func (b *streamBatch) startDeferred(places []uint32) {
	var first, last *op.Submission
	defer func() { // fails the remaining commands if the backend panics
		failList(first, errCutOff)
		for _, place := range places {
			b.operation(place).Completed(0, errCutOff)
		}
	}()
	for len(places) > 0 {
		o, cmd := b.operation(places[0]), &b.List[places[0]]
		refused := o.adopt(b, cmd)
		switch places = places[1:]; {
		case refused != nil:
			o.Completed(0, refused)
		case first == nil:
			first, last = &o.sub, &o.sub
		default:
			last.Next, last = &o.sub, &o.sub
		}
		if list := first; list != nil && (len(places) == 0 || b.List[places[0]].Shard != cmd.Shard) {
			first = nil
			b.stream.submitList(list)
		}
	}
}

// operation returns an empty operation that is answered in place of a command.
func (b *streamBatch) operation(place uint32) *streamOp {
	o, _ := b.specs[place].calls.Get().(*streamOp)
	o.stream, o.id, o.index, o.bytes, o.batched = b.stream, b.id, place, b.deferredBytes(place), true
	return o
}

// adopt fills in the operation from a command, which has already been authorized.
func (o *streamOp) adopt(b *streamBatch, cmd *op.Command) *failure.Error {
	o.passage.MaybeApplied = cmd.MaybeApplied
	shard, refused := o.decode(cmd.Request)
	switch {
	case refused != nil:
		return refused
	case shard != cmd.Shard:
		return failure.New(failure.InvalidField, "key belongs to shard %d, but its batch names shard %d", shard, cmd.Shard)
	case o.sub.Op.MayWait():
		return failure.New(failure.InvalidField, "an operation that may wait cannot be part of a batch")
	}
	to := &o.sub.Op
	to.Origin, to.Placed, to.Info, o.sub.Deadline = handles.Origin{Shard: shard}, true, b.Info, b.Deadline
	if cmd.Session != nil {
		to.Session = handles.Session{ID: cmd.Session.ID, Number: cmd.Number, Settled: cmd.Settled, SettledOther: cmd.SettledOther}
		to.Memo = &cmd.Session.Memo
	}
	return nil
}
