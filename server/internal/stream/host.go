package stream

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/wire/op"
)

// The handlers of a batch usually take less time than it takes to wake a worker for them, and then the writer
// for their replies. So the reader itself runs the last batch of a frame. A handler may be slow, though, or
// never return. Another goroutine then becomes the reader, and the old one never touches the stream again.

const (
	// After a job has taken longer than longJob plus its allowance, workers run the stream's jobs for hostPause
	// times as long. So slow handlers use all processors, and delay the stream for only a small part of the time.
	longJob   = 500 * time.Microsecond
	hostPause = 20
	// hostCheck is the interval at which the readers are checked. A job delays its stream for at most
	// twice as long.
	hostCheck = 5 * time.Millisecond
)

// host is the state with which a stream's reader runs jobs.
type host struct {
	// These fields belong to the reader.
	job  op.Job    // the job that waits for the end of the frame, or nil
	from time.Time // no job is taken before this time

	// runs is odd while the reader runs a job. Whoever makes it even again is the reader.
	runs    atomic.Uint64
	watched atomic.Bool // the stream is in hostWatch.streams
	seen    uint64      // the value of runs at the last check; belongs to the hostWatch
}

// Take implements op.Host.
func (s *stream) Take(job op.Job) bool {
	if s.now.Before(s.host.from) {
		return false
	}
	s.host.job = job
	return true
}

// passJob gives the waiting job to a worker. The reader must call it before it can block.
func (s *stream) passJob() {
	if job := s.host.job; job != nil {
		s.host.job = nil
		job.Start()
	}
}

// runJob runs the waiting job, after which r may have been replaced.
func (s *stream) runJob(r *reader) {
	h, job := &s.host, s.host.job
	if job == nil {
		return
	}
	r.replaced = true
	if r.serves { // Serve must be able to return
		s.passJob()
		go s.replaceReader()
		return
	}
	h.job = nil
	allowance, run := job.Allowance(), h.runs.Add(1)
	if !h.watched.Load() {
		s.service.hosts.add(s)
	}
	job.Run() // if this ends the goroutine, the job counts as running for good
	if !h.runs.CompareAndSwap(run, run+1) {
		return
	}
	r.replaced = false
	s.pauseAfterLongJob(allowance)
}

func (s *stream) pauseAfterLongJob(allowance time.Duration) {
	if took := time.Since(s.now); took > longJob+allowance {
		s.host.from = s.now.Add(took + hostPause*took)
	}
}

// replaceReader ends the current frame, and continues as the stream's reader.
func (s *stream) replaceReader() {
	s.pauseAfterLongJob(0)
	s.cork(false)
	s.wakeWriter()
	s.runReader(&reader{})
}

// hostWatch replaces the readers whose jobs take too long. It has a timer only while readers run jobs.
type hostWatch struct {
	mu      sync.Mutex
	streams []*stream
}

func (w *hostWatch) add(s *stream) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if s.host.watched.Swap(true) {
		return
	}
	w.streams = append(w.streams, s)
	if len(w.streams) == 1 {
		time.AfterFunc(hostCheck, w.check)
	}
}

func (w *hostWatch) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.streams = slices.DeleteFunc(w.streams, func(s *stream) bool {
		h := &s.host
		h.watched.Store(false) // before the load, so that a run which the load misses adds the stream again
		run := h.runs.Load()
		switch {
		case run%2 == 0: // a further check would wake an idle process for nothing
			return true
		case run != h.seen:
			h.seen = run
		case h.runs.CompareAndSwap(run, run+1):
			go s.replaceReader()
		}
		h.watched.Store(true)
		return false
	})
	if len(w.streams) > 0 {
		time.AfterFunc(hostCheck, w.check)
	}
}
