package stream

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/server/internal/admit"
)

// A credit is an allowance of operations that the reader may start without taking the stream's
// lock. The operations of a credit count as in flight from the moment that the credit is granted,
// so that all limits hold at all times.
const (
	creditOperations = 64
	creditBytes      = 32 << 10
	creditReplies    = 16
)

// streamReply is the size in bytes that is reserved for a potentially large reply until the reply
// arrives. Even if every reply turns out to be 64 KiB, a client that reads none of the replies
// costs the node at most 16 MiB.
const streamReply = 16 << 10

// streamReplies is the number of potentially large replies for which a stream has room.
const streamReplies = streamBytes / streamReply

// credit is the reader's current allowance. The unused part is returned at the end of each frame.
type credit struct {
	operations, bytes int
	entered           int // calls that the limiter has admitted in advance
	replies           int // large replies that have streamReply bytes reserved
}

// errOverWindow ends the stream of a client that ignores its window.
var errOverWindow = failure.New(failure.Overloaded, "stream window exceeded: more than %d operations in flight", streamWindow)

// begin counts an operation as pending, or returns the error that ends the stream. A client that
// respects its window never has more unanswered operations than the window allows, apart from
// requests to open and close sessions.
func (s *stream) begin(bytes int) error { return s.beginSome(1, bytes) }

// beginSome is like begin for n operations that arrived together.
func (s *stream) beginSome(n, bytes int) error {
	s.passJob()
	s.yield(n)
	s.asked += n
	if s.asked-s.waited > s.most {
		return errOverWindow
	}
	if c := &s.credit; c.operations >= n && c.bytes >= bytes {
		c.operations -= n
		c.bytes -= bytes
		return nil
	}
	s.mu.Lock()
	s.returnCredit()
	over := s.pending+n > s.most
	s.mu.Unlock()
	if over {
		return errOverWindow
	}
	if !s.waitForRoom(0) {
		return errEnded
	}
	s.mu.Lock()
	s.pending += n
	s.bytes += bytes
	s.grant()
	s.mu.Unlock()
	return nil
}

// grant gives the reader a new credit, unless using the credit could make the stream reach one of
// the stream's limits. s.mu must be held.
func (s *stream) grant() {
	n := s.pending + s.unsent + creditOperations
	if n >= min(streamWindow, s.service.share()) || s.bytes+creditBytes+s.buffered() > streamBytes/2 {
		return
	}
	s.credit.operations, s.credit.bytes = creditOperations, creditBytes
	if s.service.limiter.EnterAhead(creditOperations) {
		s.credit.entered = creditOperations
	}
	s.pending += creditOperations
	s.bytes += creditBytes
}

// returnCredit returns the unused part of the reader's credit. s.mu must be held.
func (s *stream) returnCredit() {
	s.pending -= s.credit.operations
	s.bytes -= s.credit.bytes + s.credit.replies*streamReply
	s.tally.finished += int64(s.credit.entered)
	s.credit = credit{}
	s.flushTally()
}

// expect reserves room for the potentially large reply to an operation that is not answered
// immediately. It returns false if the stream has ended.
func (s *stream) expect(o *operation) bool {
	o.bytes += streamReply
	o.expected = true
	if s.credit.replies > 0 {
		s.credit.replies--
		return true
	}
	s.mu.Lock()
	s.bytes += streamReply
	free := s.bytes+creditReplies*streamReply+s.buffered() <= streamBytes/2
	if free {
		s.credit.replies = creditReplies
		s.bytes += creditReplies * streamReply
	} else {
		s.returnCredit()
	}
	s.mu.Unlock()
	return free || s.waitForRoom(1)
}

// batchReply is the most that is reserved for the replies of one batch. A shard leaves the remaining
// commands of a batch once its replies have about this size, and those commands get their own
// reservations; see deferredOps.
const batchReply = 256 << 10

// expectBatch reserves room for the potentially large replies of a batch that is in progress.
func (s *stream) expectBatch(b *batch) {
	b.large, b.requestBytes = 0, len(b.encoded)
	for _, spec := range b.specs {
		if spec != nil && spec.large {
			b.large++
		}
	}
	if b.large == 0 {
		return
	}
	reserved := min(b.large*streamReply, batchReply)
	b.bytes += reserved
	s.mu.Lock()
	s.returnCredit() // so that the next operation checks for room
	s.bytes += reserved
	s.mu.Unlock()
}

// discharge lowers the size that is charged for a batch after a partial reply to the given commands,
// so that a few stuck commands do not use up the stream's room. It returns the new size. The batch
// keeps all of its requests in memory, so a quarter of their size stays charged, which is the same
// proportion as streamReply is of the largest reply.
func (b *batch) discharge(places []uint32) int {
	for _, place := range places {
		b.requestBytes -= wire.CommandBytes + wire.BatchRequestBytes(len(b.List[place].Request))
		if spec := b.specs[place]; spec != nil && spec.large {
			b.large--
		}
	}
	b.bytes = max(b.requestBytes, len(b.encoded)/4) + min(b.large*streamReply, batchReply)
	return b.bytes
}

// admit admits a call through the node's limiter, or returns the reason for rejecting it.
func (s *stream) admit(waits bool) *failure.Error {
	if !waits && s.credit.entered > 0 {
		s.credit.entered--
		return nil
	}
	return s.service.limiter.Enter(waits)
}

// A tally accumulates updates to the limiter and the metrics. All streams share those counters, so
// updating the counters for each operation would be expensive.
type tally struct {
	finished int64 // calls to release from the limiter
	ok       int   // successful calls that have yet to be added to the method's metrics
	of       *admit.Metrics
}

// tallyLimit is the number of finished calls after which the tally is flushed.
const tallyLimit = 64

// countFinished records that a call has finished. The first argument is the metrics of the call's
// method if the call succeeded, and nil if the call failed. s.mu must be held.
func (s *stream) countFinished(of *admit.Metrics, waits bool) {
	if waits {
		s.service.limiter.Leave(true)
		if of != nil {
			of.OK.Inc()
		}
		return
	}
	t := &s.tally
	t.finished++
	if of != nil {
		s.countSucceeded(of)
	}
	if !s.corked || t.finished >= tallyLimit {
		s.flushTally()
	}
}

// countSucceeded adds a successful call of a method to the tally. s.mu must be held.
func (s *stream) countSucceeded(of *admit.Metrics) {
	if s.tally.of != of {
		s.flushTally()
		s.tally.of = of
	}
	s.tally.ok++
}

// flushTally applies the tally to the limiter and the metrics. s.mu must be held.
func (s *stream) flushTally() {
	t := &s.tally
	if t.ok > 0 {
		t.of.OK.Add(t.ok)
	}
	if t.finished > 0 {
		s.service.limiter.LeaveAll(t.finished)
	}
	*t = tally{}
}
