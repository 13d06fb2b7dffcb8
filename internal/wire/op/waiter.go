package op

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/quern-io/quern/failure"
)

// Waiter lets one goroutine wait for several submitted operations. Results that arrive after Wait
// has given up are safe, because delivering a result touches only the Waiter.
type Waiter struct {
	sinks []sink
	// remaining counts the operations that have not completed, plus one as long as Wait has not
	// been called.
	remaining atomic.Int32
	ended     chan struct{}
	err       error // the error of the operations that Wait gave up on
}

// sink is the completer of one operation. The operation may complete just as the Waiter gives up.
// The goroutine that first swaps the field named state decides the outcome.
type sink struct {
	waiter *Waiter
	state  atomic.Uint32
	epoch  uint64
	err    error
}

const (
	sinkWaiting uint32 = iota
	sinkAnswered
	sinkAbandoned
)

// NewWaiter returns a Waiter for n operations. Each operation must be submitted, or completed by
// the caller, before Wait is called.
func NewWaiter(n int) *Waiter {
	w := &Waiter{sinks: make([]sink, n), ended: make(chan struct{})}
	w.remaining.Store(int32(n) + 1)
	for i := range w.sinks {
		w.sinks[i].waiter = w
	}
	return w
}

// For returns the completer of operation i.
func (w *Waiter) For(i int) Completer { return &w.sinks[i] }

// Completed implements [Completer].
func (s *sink) Completed(epoch uint64, err error) {
	s.epoch, s.err = epoch, err
	if s.state.CompareAndSwap(sinkWaiting, sinkAnswered) {
		s.waiter.arrive()
	}
}

// Gone implements [Leaver].
func (s *sink) Gone() bool { return s.state.Load() == sinkAbandoned }

func (w *Waiter) arrive() {
	if w.remaining.Add(-1) == 0 {
		close(w.ended)
	}
}

// Wait blocks until all operations have completed or ctx is done. It reports whether it gave up
// before all operations had completed.
func (w *Waiter) Wait(ctx context.Context) (unanswered bool) {
	w.arrive()
	select {
	case <-w.ended:
		return false
	default:
	}
	select {
	case <-w.ended:
		return false
	case <-ctx.Done():
		w.err = GaveUp(ctx)
		return true
	}
}

// Answer returns the result of operation i. Answer must be called after Wait. An operation that has
// not completed gets the same error as an Invoke whose caller gave up, and the runtime may still be
// using its command and reply.
func (w *Waiter) Answer(i int) (epoch uint64, err error) {
	s := &w.sinks[i]
	if s.state.CompareAndSwap(sinkWaiting, sinkAbandoned) || s.state.Load() == sinkAbandoned {
		return 0, w.err
	}
	return s.epoch, s.err
}

// GaveUp returns the error for an operation whose caller stopped waiting.
func GaveUp(ctx context.Context) error {
	err := ctx.Err()
	if errors.Is(err, context.DeadlineExceeded) {
		return failure.Wrap(err, failure.DeadlineExceeded, "deadline exceeded before the reply; if the operation writes, it may have been applied")
	}
	return failure.Wrap(err, failure.Canceled, "canceled before the reply; if the operation writes, it may have been applied")
}
