package controller

import (
	"sync"

	"github.com/quern-io/quern/internal/sys/wake"
)

// maxOffers limits the queued events that peers can cause. Further offers are dropped, in which
// case this node waits for the lock-delay before it acquires the shards.
const maxOffers = 4096

// eventQueue holds the events that the loop has not handled yet. Posting never blocks, because the
// runtime may post while the loop is waiting for the runtime. The queue is still bounded: results
// are limited by the requests in flight, the runtime's epoch events are limited by the number of
// shards, and offers are limited by maxOffers.
type eventQueue struct {
	mu     sync.Mutex
	events []func(*core)
	// The channel ready is signaled whenever the field events is not empty.
	ready chan struct{}
}

func newEventQueue() *eventQueue { return &eventQueue{ready: make(chan struct{}, 1)} }

func (m *eventQueue) post(event func(*core)) {
	m.mu.Lock()
	m.events = append(m.events, event)
	m.mu.Unlock()
	wake.Signal(m.ready)
}

// offer posts an event unless the queue is full.
func (m *eventQueue) offer(event func(*core)) {
	m.mu.Lock()
	full := len(m.events) >= maxOffers
	m.mu.Unlock()
	if !full {
		m.post(event)
	}
}

func (m *eventQueue) take() []func(*core) {
	m.mu.Lock()
	defer m.mu.Unlock()
	events := m.events
	m.events = nil
	return events
}
