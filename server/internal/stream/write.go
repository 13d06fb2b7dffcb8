package stream

import (
	"errors"
	"io"
	"runtime"
	"time"

	"github.com/quern-io/quern/server/internal/admit"
)

// This file contains the code that sends a stream's replies.

// outgoing holds the sections of the next frame.
type outgoing struct{ origins, sessions, replies, last []byte }

func (o *outgoing) len() int {
	return len(o.origins) + len(o.sessions) + len(o.replies) + len(o.last)
}

// take returns all sections as one frame, and empties them. It takes over the spare buffer, which may be nil.
func (o *outgoing) take(spare []byte) (frame []byte) {
	if len(o.origins)+len(o.sessions) == 0 { // as in most frames, whose replies then need no copy
		frame, o.replies = o.replies, spare[:0]
	} else {
		frame = grow(spare[:0], o.len())
	}
	for _, section := range []*[]byte{&o.origins, &o.sessions, &o.replies, &o.last} {
		frame = append(frame, *section...)
		*section = (*section)[:0]
		if cap(*section) > keptBuffer {
			share(*section)
			*section = nil
		}
	}
	return frame
}

// cork delays replies while the operations of a frame run, so that the replies are sent
// together. After cork(false), the caller must flush.
func (s *stream) cork(on bool) {
	s.mu.Lock()
	s.returnCredit()
	s.corked = on
	s.mu.Unlock()
}

// flushEarly sends the buffered replies in the middle of a frame if the replies have been held
// back for at least the given duration.
func (s *stream) flushEarly(now time.Time, after time.Duration) {
	if !s.corked || now.Sub(s.flushed) < after { // only the reader sets s.corked, so no lock is needed
		return
	}
	s.passJob()
	s.cork(false)
	_ = s.flush() // if this flush fails, so does the flush at the end of the frame
	s.cork(true)
	s.flushed = time.Now()
}

// errWriterIdle stops the writer because there is nothing to send. The stream stays open.
var errWriterIdle = errors.New("server: the writer is idle")

// write sends buffered replies until the stream ends or becomes idle.
func (s *stream) write() error {
	stopping, read := s.service.stopping, s.read
	draining := false
	for {
		select {
		case <-s.wake:
		case <-s.retire:
			if !draining {
				return errWriterIdle
			}
		case <-stopping:
			draining, stopping = true, nil
			s.leave()
		case err := <-read:
			if err == nil || errors.Is(err, io.EOF) {
				// The client has finished sending, but still gets the remaining replies.
				draining, read = true, nil
				s.leave()
				break
			}
			_ = s.flush() // the client may still receive the replies that are ready
			return err
		case <-s.frames.Context().Done():
			return s.frames.Context().Err()
		}
		if s.expectsReplies() {
			runtime.Gosched() // let runnable goroutines add those replies first
		}
		if err := s.flush(); err != nil {
			return err
		}
		if draining && s.idle() { // if operations remain, the last operation to complete wakes the writer
			if stopping == nil && read != nil {
				return refuse(admit.ErrStopping)
			}
			return nil
		}
	}
}

// expectsReplies reports whether any operation has not been answered yet.
func (s *stream) expectsReplies() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pending > 0 || len(s.waits) > 0
}

// leave marks the stream as draining, so that each flush wakes the writer to check whether the
// stream is done.
func (s *stream) leave() {
	s.mu.Lock()
	s.leaving = true
	s.mu.Unlock()
}

// idle reports whether every operation has been answered and every reply has been sent.
func (s *stream) idle() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.pending == 0 && len(s.waits) == 0 && s.out.len() == 0 && !s.sending
}

// flush sends the sealed frames and the buffered replies. If another goroutine is already sending,
// flush sends nothing, and that goroutine checks the buffers again after sending.
func (s *stream) flush() error {
	s.mu.Lock()
	if s.corked || s.sending || s.out.len() == 0 {
		s.resumeDeferred() // operation.Queued may have made room
		return nil
	}
	s.sending = true
	sealed, sent := s.sealed, s.unsent
	last := s.out.take(s.buffer)
	s.sealed = nil
	held := s.takeCounted()
	s.mu.Unlock()
	s.buffer = last
	if cap(last) > keptBuffer {
		s.buffer = nil
		defer share(last)
	}
	var err error
	for _, b := range sealed {
		if err = s.send(b); err != nil {
			break
		}
		share(b)
	}
	if err == nil {
		err = s.send(last)
	}
	s.outflow.Release(held)
	s.mu.Lock()
	s.unsent -= sent
	s.sending = false
	s.resumePolls()
	stalled, more := s.stalled, s.leaving || (!s.corked && s.out.len() > 0)
	s.resumeDeferred()
	if stalled {
		s.signal(s.room)
	}
	if more {
		s.wakeWriter()
	}
	return err
}

func (s *stream) send(b []byte) error {
	if d := s.service.cfg.WriteTimeout; d > 0 && !s.bounded {
		cut := time.AfterFunc(d, s.frames.Close)
		defer cut.Stop()
	}
	return s.frames.Send(b)
}
