package actors

import (
	"sync/atomic"
	"time"
)

// A runner can lend its shard to another goroutine, which then is the runner until it calls shard.giveBack.

// lend ends the batch after the current call. Instead of running the next batch, the runner then calls heir, which
// reports whether it has taken the shard. Only a turn may call lend.
func (m *mailbox) lend(heir func() bool) {
	m.heir = heir
	m.quota = 0
}

// handOn offers the shard to the heir, and reports whether the caller's run has ended.
func (m *mailbox) handOn() bool {
	if m.systemCount.Load() > 0 { // the shard may have to restart first
		return false
	}
	heir := m.heir
	m.heir = nil
	return heir()
}

// shunFor is how long nobody waits for a shard that has not been lent in time.
const shunFor = time.Second

// borrow is like enter, but waits behind the calls of a busy shard, until the given time or until quit is closed.
func (m *mailbox) borrow(until time.Time, quit <-chan struct{}) bool {
	if m.enter() {
		return true
	}
	if shunned := m.shunnedUntil.Load(); shunned != 0 && int64(time.Since(clockOrigin)) < shunned {
		return false
	}
	var settled atomic.Bool // the shard has been lent, or the wait has ended
	lent := make(chan struct{})
	m.post(func() {
		m.lend(func() bool {
			defer close(lent)
			return settled.CompareAndSwap(false, true)
		})
	})
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	select {
	case <-lent:
	case <-timer.C:
	case <-quit:
	}
	if !settled.CompareAndSwap(false, true) {
		return true
	}
	m.shunnedUntil.Store(int64(time.Since(clockOrigin) + shunFor))
	return false
}

// giveBack ends the batch of a shard that the caller has entered or borrowed, and the caller's run. The calls that
// have arrived meanwhile are left to a worker.
func (s *shard) giveBack() {
	finished := false
	defer s.box.unwind(&finished)
	s.endBatch()
	s.checkInvariants()
	finished = true
	s.box.drive(0, nil)
}
