package actors

import (
	"sync"

	"github.com/quern-io/quern/actors/internal/workers"
)

// watchNotifier wakes the watchers of changed topics. The notifier's queue holds each topic at most
// once, so the queue's length is bounded by the number of topics.
type watchNotifier struct {
	workers.Notifier
	mu    sync.Mutex
	queue []*topic // protected by mu
}

func (w *watchNotifier) enqueue(t *topic) {
	if t.queued.Swap(true) {
		return
	}
	w.mu.Lock()
	w.queue = append(w.queue, t)
	w.mu.Unlock()
	w.Signal()
}

func (w *watchNotifier) deliver() {
	w.mu.Lock()
	topics := w.queue
	w.queue = nil
	w.mu.Unlock()
	for _, t := range topics {
		t.queued.Store(false) // clear the flag first, so that any later change queues the topic again
		t.wake()
	}
}
