package server

import (
	"runtime/debug"
	"sync"
	"sync/atomic"
)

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

func (s *stream) serveLazily(c idleNotifier) error {
	s.notifier, s.bounded = c, c.Bounded()
	s.retire, s.result = make(chan struct{}, 1), make(chan error, 1)
	c.OnIdle(s.releaseBuffers)
	if err := s.hello(); err != nil {
		return err
	}
	defer s.forgetSessions()
	s.read <- s.readAll()
	s.wakeWriter()
	return <-s.result
}

// wakeWriter tells the writer to check the buffers, and starts the writer if it is not running.
func (s *stream) wakeWriter() {
	s.signal(s.wake)
	if s.notifier != nil && s.writing.CompareAndSwap(false, true) {
		s.grains.readers.Go(s.writeWhileAwake)
	}
}

// writeWhileAwake is the body of the writer's goroutine. It recovers from panics so that a panic
// does not crash the process.
func (s *stream) writeWhileAwake() {
	err := errWriterIdle
	defer func() {
		if p := recover(); p != nil {
			err = s.refuse(s.grains.failure(s.frames.Context(), &panicked{value: p, stack: debug.Stack()}))
		}
		if err == errWriterIdle { //nolint:errorlint // it is never wrapped
			return
		}
		s.end()
		s.notifier.Interrupt()
		s.result <- err
	}()
	s.grains.idle.remove(s)
	for {
		if err = s.write(); err != errWriterIdle { //nolint:errorlint // as above
			return
		}
		s.grains.idle.add(s)
		s.writing.Store(false)
		// From here on, a call to wakeWriter starts a new writer. Any earlier call has only left a
		// signal in s.wake, so this writer must check for that signal before it exits.
		if len(s.wake) == 0 && !s.grains.limiter.closed.Load() || !s.writing.CompareAndSwap(false, true) {
			return
		}
		s.grains.idle.remove(s)
	}
}

// releaseBuffers frees the memory that a busy stream keeps for its next frame, and stops the
// writer. The reader calls releaseBuffers when the client is idle.
func (s *stream) releaseBuffers() {
	s.gathered, s.shards = perShard[gathered]{}, nil
	s.incoming = nil
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.pending > 0 || s.sending || s.out.len() > 0 {
		return
	}
	s.out, s.buffer = outgoing{}, nil
	if len(s.waits) == 0 { // the replies to waiting operations still need the shard states
		s.forgetShardStates()
	}
	if s.writing.Load() {
		s.signal(s.retire)
	}
}

// idleStreams is the set of streams that have no writer running. The server wakes these streams
// when the server stops.
type idleStreams struct {
	mu  sync.Mutex
	all map[*stream]struct{} // guarded by mu
}

func (p *idleStreams) add(s *stream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.all == nil {
		p.all = make(map[*stream]struct{})
	}
	p.all[s] = struct{}{}
}

func (p *idleStreams) remove(s *stream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.all, s)
}

// wakeAll starts the writers of all idle streams.
func (p *idleStreams) wakeAll() {
	p.mu.Lock()
	all := p.all
	p.all = nil
	p.mu.Unlock()
	for s := range all {
		s.wakeWriter()
	}
}
