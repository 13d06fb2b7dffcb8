package web

import (
	"sync"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
)

const (
	// confirmEvery is the interval at which a grain's owner confirms that a view is current.
	confirmEvery = 2 * time.Second
	// behindAfter is the time without a confirmation after which the client is told. The JavaScript module promises 5 s.
	behindAfter = 4500 * time.Millisecond
)

var errBehind = failure.New(failure.Unreachable, "the view may not be current; it resumes by itself")

// lagMonitor tells a client when one of its views falls behind, because the client takes a pulse to vouch for all views
// that have begun and not failed. The cause does not matter: an owner that is down, a grain that is held, or a query that
// cannot read its data. The view goes on, and its next event says that it is current again.
type lagMonitor struct {
	send      sendUpdate
	onBehind  func()
	heartbeat time.Duration // the interval at which confirmations are passed on

	mu              sync.Mutex  // guards the fields below, and orders the calls of send and onBehind
	timer           *time.Timer // nil before the first update, and after stop
	confirmed, sent time.Time
	behind          bool
}

func (m *lagMonitor) update(u *invoke.Update) (err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !u.Heartbeat || m.behind || time.Since(m.sent) >= m.heartbeat {
		err = m.send(u)
		m.sent = time.Now()
	}
	m.confirmed, m.behind = time.Now(), false
	if m.timer == nil {
		m.timer = time.AfterFunc(behindAfter, m.expire)
	} else {
		m.timer.Reset(behindAfter)
	}
	return err
}

func (m *lagMonitor) expire() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.timer != nil && time.Since(m.confirmed) >= behindAfter {
		m.behind = true
		m.onBehind()
	}
}

// stop returns once onBehind can no longer be called.
func (m *lagMonitor) stop() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.timer != nil {
		m.timer.Stop()
		m.timer = nil
	}
}
