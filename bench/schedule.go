package bench

import (
	"sync/atomic"
	"time"
)

// A schedule hands out the operations of an open loop. Operation i is due at i/rate, and any free
// worker takes the next operation. Nothing is queued: the backlog is just the difference between
// the number of operations that are due and the number taken.
type schedule struct {
	interval float64 // nanoseconds between two operations
	end      int64   // nanoseconds since the start
	next     atomic.Int64
	pace     func(time.Duration, <-chan struct{})
	stop     <-chan struct{}
	// waiting is a lock held by the one worker that waits for the next due time. The lock is a
	// channel, because blocking on a mutex would stop the clock in a synctest bubble.
	waiting chan struct{}
}

func newSchedule(rate float64, d time.Duration, pace func(time.Duration, <-chan struct{}), stop <-chan struct{}) *schedule {
	return &schedule{
		interval: float64(time.Second) / rate,
		end:      int64(d),
		pace:     pace,
		stop:     stop,
		waiting:  make(chan struct{}, 1),
	}
}

// take waits until the next operation is due and returns its due time. ok is false if the load is
// over.
func (s *schedule) take(now func() int64) (due int64, ok bool) {
	if due, late, over := s.claim(now()); late || over {
		return due, !over
	}
	s.waiting <- struct{}{}
	defer func() { <-s.waiting }()
	for {
		t := now()
		due, late, over := s.claim(t)
		if late || over {
			return due, !over
		}
		s.pace(time.Duration(due-t), s.stop)
	}
}

// claim returns the due time of the next operation. If that time has been reached, claim also
// takes the operation and sets the result named "late". If the load has ended, claim sets the
// result named "over".
func (s *schedule) claim(now int64) (due int64, late, over bool) {
	for {
		i := s.next.Load()
		due = s.due(i)
		switch {
		case now >= s.end || due >= s.end || s.ended():
			return 0, false, true
		case due > now:
			return due, false, false
		case s.next.CompareAndSwap(i, i+1):
			return due, true, false
		}
	}
}

func (s *schedule) due(i int64) int64 { return int64(float64(i) * s.interval) }

func (s *schedule) ended() bool {
	select {
	case <-s.stop:
		return true
	default:
		return false
	}
}

// backlog returns the number of operations that were due at the given time but had not been taken.
func (s *schedule) backlog(at time.Duration) int64 {
	due := int64(float64(min(int64(at), s.end)) / s.interval)
	return max(0, due-s.next.Load())
}
