package stream

import (
	"bytes"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// One change of a grain can answer thousands of polls on a stream with the same large reply. If all
// those replies were copied into the stream's buffers, a client that does not read would cost
// unbounded memory, and the replies to other calls would have to wait behind them. The stream
// therefore keeps references to the replies, and copies them as the client reads.

const (
	// streamPolls is the maximum number of polls on a client's stream. The stream of another node
	// carries the polls of many clients, and has no such limit.
	streamPolls = 65_536
	// pollBuffer is the size of the buffered replies above which replies to polls are deferred.
	pollBuffer = 256 << 10
	// deferredBytes limits the memory of the deferred replies. Beyond the limit, a poll is answered
	// without its new reply, and the client gets that reply from its next poll.
	deferredBytes = 8 << 20
	// deferredOverhead estimates the memory of a deferredReply.
	deferredOverhead = 96
)

var errStreamPolls = failure.New(failure.TooManyFollowers, "too many followers and watchers on this connection: limit %d; open another connection", streamPolls).
	After(time.Second)

// pollReplies holds the state of a stream's polls. It is guarded by stream.mu.
type pollReplies struct {
	waiting, weight int // the number of polls in stream.waits, and the sum of their weights
	deferred        []deferredReply
	bytes           int // the sum of the deferred replies' costs
}

// deferredReply is the response to a poll that is not in the stream's buffers yet.
type deferredReply struct {
	id uint64
	// If another node has answered the poll, the field raw is the encoded response. Otherwise the
	// next three fields are those of the response.
	raw           []byte
	reply, digest []byte
	version       uint64
	cost          int
}

// deferPoll takes over the successful response to a poll if the stream's buffers are too full, and
// reports whether it did. s.mu must be held.
//
// While replies are deferred, the buffers are either not empty or being sent, so a flush is certain
// to call resumePolls.
func (s *stream) deferPoll(o *operation) bool {
	p := &s.polls
	out, ok := o.op.Reply.(*quernv1.GrainServicePollResponse)
	if !ok || s.ended || (len(p.deferred) == 0 && s.buffered() < pollBuffer) {
		return false
	}
	d := deferredReply{id: o.id, raw: o.passage.Reply, reply: out.GetReply(), digest: out.GetDigest(), version: out.GetVersion()}
	d.cost = deferredOverhead + len(d.raw)
	if !p.sharesLast(d.reply) {
		d.cost += len(d.reply)
	}
	if p.bytes+d.cost > deferredBytes && len(p.deferred) > 0 {
		s.out.replies = wire.AppendRawReply(s.out.replies, o.id, 0, nil)
		return true
	}
	d.raw = bytes.Clone(d.raw)
	p.deferred, p.bytes = append(p.deferred, d), p.bytes+d.cost
	return true
}

// sharesLast reports whether a reply has the same memory as the last deferred reply.
func (p *pollReplies) sharesLast(reply []byte) bool {
	if len(p.deferred) == 0 || len(reply) == 0 {
		return false
	}
	last := p.deferred[len(p.deferred)-1].reply
	return len(last) > 0 && &last[0] == &reply[0]
}

// resumePolls moves deferred replies to the buffers, after a flush has made room. s.mu must be held.
func (s *stream) resumePolls() {
	p := &s.polls
	if len(p.deferred) == 0 {
		return
	}
	var out quernv1.GrainServicePollResponse
	for len(p.deferred) > 0 && s.out.len() < pollBuffer && !s.ended {
		d := &p.deferred[0]
		if d.raw != nil {
			s.out.replies = wire.AppendRawReply(s.out.replies, d.id, 0, d.raw)
		} else {
			out.Reply = d.reply
			out.Digest = d.digest
			out.Version = d.version
			s.out.replies, _ = wire.AppendReply(s.out.replies, d.id, 0, &out) // bytes and numbers can always be encoded
		}
		p.bytes -= d.cost
		*d, p.deferred = deferredReply{}, p.deferred[1:]
	}
	if len(p.deferred) == 0 || s.ended {
		p.deferred, p.bytes = nil, 0
	}
	if !s.ended {
		s.countReplies()
	}
}
