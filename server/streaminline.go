package server

import (
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/wire"
)

// If replies do not have to wait for a commit, the stream's reader runs batches inline, that is,
// on its own goroutine.

// earlyReplies holds the replies to batches that the reader ran inline. The replies are kept
// outside the stream's buffers so that the reader does not need the lock for each batch.
type earlyReplies struct {
	replies  []byte
	batches  int
	answered int // number of operations answered
	bytes    int // total size of the requests of the answered operations
	ok       int // successful operations that have yet to be added to the method's metrics
	of       *methodMetrics
	since    int // operations since the last call to flushEarly
}

// flushAfter is the number of operations that the reader runs inline before it checks whether to
// send replies.
const flushAfter = 256

// runBatch runs a batch inline. It returns false if the shard is busy.
func (s *stream) runBatch(b *streamBatch) (done bool, err error) {
	e := &s.early
	before, n := len(e.replies), len(b.Requests)
	var start int
	b.Replies, start = wire.BeginBatchReply(e.replies, b.in.ID)
	first := len(b.Replies)
	s.admitted = admittedNormal
	done, failed := s.takeRunner().Run(&b.Commands)
	s.admitted = admittedNone
	if !done {
		return false, nil
	}
	if failed != nil {
		b.Replies = b.Replies[:first]
		b.spread(failed)
	}
	e.batches++
	if b.begins() < n {
		e.replies = wire.End(b.appendOutcome(b.Replies, first), start)
		s.answeredEarly(b, before)
	}
	if b.begins() > 0 {
		err = s.startDeferred(b)
	}
	if len(e.replies) >= keptBuffer {
		s.mu.Lock()
		s.addEarly()
		s.mu.Unlock()
		s.awaitReplies()
	}
	if e.since += n; e.since >= flushAfter {
		e.since = 0
		s.flushEarly(time.Now(), batchCork)
	}
	return true, err
}

// answeredEarly updates the counts after the reply to b has been appended to the early replies.
// The argument named "before" is the offset at which that reply starts.
func (s *stream) answeredEarly(b *streamBatch, before int) {
	e, metrics := &s.early, b.specs[0].metrics
	state := s.shardState(b.Origin.Shard)
	if state.seen != b.Origin.Epoch {
		state.seen = b.Origin.Epoch
		last := slices.Clone(e.replies[before:])
		e.replies = e.replies[:before]
		s.mu.Lock()
		s.addEarly()
		s.origin(&b.Origin)
		s.mu.Unlock()
		e.replies = append(e.replies, last...)
	}
	if e.of != metrics {
		if e.ok > 0 {
			e.of.ok.Add(e.ok)
		}
		e.of, e.ok = metrics, 0
	}
	e.ok += b.counted()
	e.answered += len(b.Requests) - b.begins()
	if b.begins() == 0 {
		e.bytes += b.bytes
	}
}

// addEarly moves the early replies into the stream's buffers. s.mu must be held.
func (s *stream) addEarly() {
	e := &s.early
	s.tally.finished += int64(e.batches)
	if e.batches = 0; e.answered == 0 {
		return
	}
	s.seal()
	s.out.replies = append(s.out.replies, e.replies...)
	s.pending -= e.answered
	s.unsent += e.answered
	s.bytes -= e.bytes
	if e.ok > 0 {
		e.of.ok.Add(e.ok)
	}
	if e.replies = e.replies[:0]; cap(e.replies) > keptBuffer {
		e.replies = nil
	}
	e.answered, e.bytes, e.ok = 0, 0, 0
}

// takeRunner returns the runner for the batches of the current frame. Runners are pooled between
// streams, so that a few runners are used often and stay in the CPU caches.
func (s *stream) takeRunner() op.CommandRunner {
	if s.runner == nil {
		s.runner, _ = s.grains.runners.Get().(op.CommandRunner)
		s.runner.Begin()
	}
	return s.runner
}

func (s *stream) leaveRunner() {
	if r := s.runner; r != nil {
		s.runner = nil
		s.grains.runners.Put(r)
	}
}

// resumeRunner restarts the runner after a pause, so that the runner checks the leases again.
func (s *stream) resumeRunner() {
	if s.runner != nil {
		s.runner.Begin()
	}
}

// checkLeases verifies that this node still owned the shards when it produced the replies that are
// about to be sent. If ownership cannot be proven, checkLeases discards the replies and ends the
// stream, so that the client retries with the new owner. s.mu must be held.
func (s *stream) checkLeases() {
	if s.runner == nil || s.runner.Proven() {
		return
	}
	s.leaseLost, s.ended = true, true
	s.out, s.sealed = outgoing{}, nil
}

var errLeaseLost = failure.New(failure.OutcomeUnknown, "this node may have lost ownership of shards before it could reply; unanswered calls may have been applied")
