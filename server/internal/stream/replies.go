package stream

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/values/codec"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server/internal/listen"
)

// This file counts the replies in a stream's buffers against the node's memory; see listen.Outflow.

// unsentReplies is the memory of the replies that a stream has not begun to send. The stream's mu guards the fields.
type unsentReplies struct {
	bytes int   // the size of the replies that have been counted
	held  int64 // what the Outflow has counted for them
}

// reserveReply counts the large reply to a read before it is buffered, or returns the error to send instead. s.mu must be held.
func (s *stream) reserveReply(size int) *failure.Error {
	held, refused := s.outflow.Reserve(size)
	if refused == nil {
		s.counted.bytes += size
		s.counted.held += held
	}
	return refused
}

// replySize returns the size of the operation's reply.
func (o *operation) replySize() int {
	if raw := o.passage.Reply; raw != nil {
		return len(raw)
	}
	return codec.Size(o.op.Reply)
}

// reserveReply is like stream.reserveReply for any reply of the operation.
func (o *operation) reserveReply(size int) *failure.Error {
	if !o.spec.onlyReads {
		return nil
	}
	if size > wire.MaxQueryReply && o.isQuery() {
		return errQueryReply
	}
	if size <= listen.LargeReply {
		return nil
	}
	return o.stream.reserveReply(size)
}

// reserveReplies fails those of the given commands that are reads, and whose replies have no room. It returns the size of
// those replies. s.mu must be held.
func (b *batch) reserveReplies(places []uint32) (dropped int) {
	for _, place := range places {
		cmd := &b.List[place]
		if len(cmd.Reply) <= listen.LargeReply || cmd.Left || cmd.Err != nil || !b.specs[place].onlyReads {
			continue
		}
		cmd.Err = b.stream.reserveReply(len(cmd.Reply))
		if cmd.Err != nil {
			dropped += len(cmd.Reply)
			cmd.Reply = nil
		}
	}
	return dropped
}

// countReplies counts the replies that have been buffered without a reservation, in steps. s.mu must be held.
func (s *stream) countReplies() {
	if more := s.buffered() + s.polls.bytes - s.counted.bytes; more > listen.LargeReply {
		s.counted.bytes += more
		s.counted.held += s.outflow.Add(more)
	}
}

// takeCounted returns the memory of the replies that leave the buffers, which the caller must release. s.mu must be held.
func (s *stream) takeCounted() (held int64) {
	held, s.counted = s.counted.held, unsentReplies{}
	return held
}
