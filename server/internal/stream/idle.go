package stream

import "sync/atomic"

// idleNotifier is a transport that reports when its client is idle, so that the stream can stop
// its writer and free its buffers.
type idleNotifier interface {
	// Bounded reports whether the transport itself disconnects a client that stops reading.
	Bounded() bool
	// OnIdle sets a function that Recv calls when the client has been silent
	// for a while.
	OnIdle(idle func())
	// Interrupt makes Recv fail.
	Interrupt()
}

// lazyWriter lets an idle stream over an idleNotifier use only one goroutine, the reader. The
// writer's goroutine starts when there is something to write, and exits when the client has been
// silent for a while.
type lazyWriter struct {
	notifier idleNotifier // nil for other transports
	bounded  bool
	writing  atomic.Bool   // the writer is running
	retire   chan struct{} // capacity 1; tells the writer to exit because the client is idle
	result   chan error    // receives the writer's result when the stream ends
}

// wakeWriter tells the writer to check the buffers, and starts the writer if it is not running.
func (s *stream) wakeWriter() {
	s.signal(s.wake)
	if s.notifier != nil && s.writing.CompareAndSwap(false, true) {
		s.service.running.Go(s.writeWhileAwake)
	}
}

// writeWhileAwake is the body of the writer's goroutine. It recovers from panics so that a panic
// does not crash the process.
func (s *stream) writeWhileAwake() {
	err := errWriterIdle
	defer func() {
		if p := recover(); p != nil {
			err = refuse(s.panicked(p))
		}
		if err == errWriterIdle { //nolint:errorlint // it is never wrapped
			return
		}
		s.end()
		s.notifier.Interrupt()
		s.result <- err
	}()
	for {
		if err = s.write(); err != errWriterIdle { //nolint:errorlint // as above
			return
		}
		s.writing.Store(false)
		// From here on, a call to wakeWriter starts a new writer. Any earlier call has only left a
		// signal in s.wake, so this writer must check for that signal before it exits.
		if (len(s.wake) == 0 && !s.service.limiter.Closed()) || !s.writing.CompareAndSwap(false, true) {
			return
		}
	}
}

// releaseBuffers frees the memory that a busy stream keeps for its next frame, and stops the
// writer. The reader calls releaseBuffers when the client is idle.
func (s *stream) releaseBuffers() {
	s.incoming = nil
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending > 0 || s.sending || s.out.len() > 0 {
		return
	}
	s.out, s.buffer = outgoing{}, nil
	if len(s.waits) == 0 { // the replies to waiting operations still need the shard states
		s.forgetShardStates()
		s.withdrawn = nil
	}
	if s.writing.Load() {
		s.signal(s.retire)
	}
}
