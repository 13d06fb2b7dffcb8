package stream

import (
	"maps"
	"slices"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
)

// streamWaits is the maximum number of waiting operations on a stream.
const streamWaits = 65_536

var errTwice = failure.New(failure.InvalidField, "duplicate operation ID on this stream")

var errStreamWaits = failure.New(failure.Overloaded, "too many waiting operations on this stream: limit %d", streamWaits)

// beginWait submits an operation that may wait, for example for a lock. It does not count against
// the stream's window. If waiting operations counted, they could fill the window, and the lock's
// holder could not send its release.
//
// If another waiting operation has the same ID, the stream ends, because one of the two operations
// could never be canceled.
func (s *stream) beginWait(o *operation) error {
	id := o.id
	s.waited++
	s.mu.Lock()
	if _, twice := s.waits[id]; twice {
		s.mu.Unlock()
		o.Completed(0, errTwice)
		return errTwice
	}
	poll := o.spec.method == invoke.GrainPoll
	if refused := s.refuseWait(o); refused != nil {
		s.mu.Unlock()
		o.Completed(0, refused)
		return nil
	}
	if s.waits == nil {
		s.waits = make(map[uint64]func(final bool))
	}
	s.waits[id] = nil
	s.pending--
	s.bytes -= o.bytes
	o.waits = true
	if o.isQuery() {
		s.queries++
	}
	if poll {
		s.polls.waiting++
		s.polls.weight += op.PollWeight(o.bytes)
		s.service.limiter.Leave(true) // polls have their own limits
		o.passage.Request = nil       // a poll must not keep its frame in memory
	}
	s.mu.Unlock()
	if refused := s.follow(o); refused != nil { // the permission was revoked after prepare checked it
		o.Completed(0, refused)
		return nil
	}
	revocable := o.revocable // o may have been recycled by the time SubmitWait returns
	cancel := s.submitWait(&o.submission)
	if cancel == nil {
		return nil
	}
	revocable.submitted(cancel)
	s.mu.Lock()
	_, waits := s.waits[id]
	if waits {
		s.waits[id] = cancel
	}
	ended := s.ended
	s.mu.Unlock()
	if waits && ended {
		cancel(false)
	}
	return nil
}

// refuseWait returns an error if the stream has no room for another waiting operation. Polls and
// queries have separate limits. s.mu must be held.
func (s *stream) refuseWait(o *operation) *failure.Error {
	poll := o.spec.method == invoke.GrainPoll
	switch {
	case o.isQuery() && !s.ended:
		return s.refuseQuery(o)
	case s.ended || (!poll && len(s.waits)-s.polls.waiting >= streamWaits):
		return errStreamWaits
	case poll && s.polls.weight >= streamPolls && (s.peer.node == "" || !s.fromNode):
		return errStreamPolls
	default:
		return nil
	}
}

// endWait unregisters a waiting operation that has been answered. s.mu must be held.
func (s *stream) endWait(o *operation) {
	delete(s.waits, o.id)
	if o.isQuery() {
		s.queries--
	}
	if o.spec.method == invoke.GrainPoll {
		s.polls.waiting--
		s.polls.weight -= op.PollWeight(o.bytes)
	}
	s.pending++ // offsets the decrement in s.answered, which the caller calls next
}

// Cancel implements wire.RequestVisitor.
func (s *stream) Cancel(id uint64) error { return s.cancelWait(id, true) }

// Leave implements wire.RequestVisitor.
func (s *stream) Leave(id uint64) error { return s.cancelWait(id, false) }

// cancelWait cancels a waiting operation. It ignores the ID of an operation that is not waiting,
// because that operation has been answered or will be soon.
func (s *stream) cancelWait(id uint64, final bool) error {
	s.mu.Lock()
	cancel := s.waits[id]
	s.mu.Unlock()
	if cancel == nil {
		s.endings.count()
		return nil
	}
	s.asked++
	cancel(final)
	return nil
}

// cancelWaits cancels all waiting operations. The cancellation is not final, because the client
// may retry the operations on another stream.
func (s *stream) cancelWaits() {
	s.mu.Lock()
	all := slices.Collect(maps.Values(s.waits))
	s.mu.Unlock()
	for _, cancel := range all {
		if cancel != nil {
			cancel(false)
		}
	}
}
