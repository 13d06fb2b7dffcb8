package stream

import "time"

// A frame without operations costs the node as much as a frame with a few operations. A client
// needs only a few empty frames, for pings and session IDs. Once the number of empty frames in one
// second exceeds emptyPerSecond, the stream pauses between reads, so that flow control slows the
// client down.
const (
	emptyPerSecond = 100
	emptyPause     = 10 * time.Millisecond
)

// A well-behaved client combines its callers' operations while a frame is in flight, so it sends
// at most a few tens of thousands of frames per second. A client that sends frames back to back
// starves other streams. If there are other streams, a stream therefore pauses once the number of
// frames that it has received within burstWindow reaches burstFrames. Across all streams, only one
// paused stream resumes per burstPause.
const (
	burstFrames   = 50
	burstWindow   = 500 * time.Microsecond
	burstPause    = 2 * time.Millisecond
	burstPauseMax = 100 * time.Millisecond
)

// overWindowPause delays closing the stream of a client that ignores its window, because the
// client would immediately reconnect and ignore the window again.
const overWindowPause = time.Second

// frameCount counts the frames received since a point in time.
type frameCount struct {
	n    int
	from time.Time
}

// endings tells the frames in which a client ends its operations from empty frames. A client may end each of its
// operations once, even if the reply is already on its way. Pausing for that would make further callers give up.
type endings struct {
	allowed int
	inFrame bool // the current frame has an allowed ending
}

// count records a cancellation or a withdrawal.
func (e *endings) count() {
	if e.allowed > 0 {
		e.allowed--
		e.inFrame = true
	}
}

// throttleEmpty is called after every frame, and pauses if there have been too many frames without operations.
func (s *stream) throttleEmpty() {
	started, ends := s.asked-s.refused, s.endings.inFrame
	s.endings = endings{allowed: min(s.endings.allowed+started, streamWaits)}
	if started > 0 || ends {
		return
	}
	e := &s.empty
	if s.now.Sub(e.from) > time.Second {
		*e = frameCount{from: s.now}
	}
	e.n++
	if e.n > emptyPerSecond {
		s.wait(emptyPause)
	}
}

// throttleBurst is called after every frame, and pauses if there have been too many frames in a
// short time.
func (s *stream) throttleBurst() {
	b := &s.burst
	b.n++
	if b.n < burstFrames {
		return
	}
	if s.now.Sub(b.from) < burstWindow && s.service.streams.Load() > 1 {
		s.wait(s.service.bursts.Reserve(burstPause, burstPauseMax))
	}
	*b = frameCount{from: time.Now()}
}

// throttleRefused pauses after a frame that contained denied requests.
func (s *stream) throttleRefused() {
	if s.denied > 0 {
		s.wait(s.service.control.Denied(s.denied))
		s.denied = 0
	}
}

// wait pauses the reader for d, or until the stream ends or the server stops.
func (s *stream) wait(d time.Duration) {
	pause := time.NewTimer(d)
	defer pause.Stop()
	select {
	case <-pause.C:
	case <-s.frames.Context().Done():
	case <-s.service.stopping:
	}
}
