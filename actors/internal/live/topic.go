package live

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// Topic is a watched key during one activation of its shard. Watchers read the atomic fields. Only the shard's
// turn may touch the others.
type Topic struct {
	// Noted is for the shard, which sets it while it has yet to publish a change of the key.
	Noted bool

	event   atomic.Pointer[invoke.Event]
	ended   atomic.Pointer[failure.Error]
	changed atomic.Pointer[chan struct{}] // closed when there is a new event or the topic ends
	queued  atomic.Bool                   // the topic is in the Notifier's queue

	table    TopicTable
	key      string
	watchers int
}

// Ended returns the reason why the shard has ended the topic, or nil. Any goroutine may call it.
func (t *Topic) Ended() *failure.Error { return t.ended.Load() }

// wake wakes the waiting watchers. A watcher that loaded the old channel finds that channel closed;
// a watcher that loads the new channel sees the new event.
func (t *Topic) wake() {
	next := make(chan struct{})
	close(*t.changed.Swap(&next))
}

// Watch describes one watcher of a topic.
type Watch struct {
	// First is the state of the key when the watcher was added.
	First *invoke.Event
	// Idle is the time without an event after which a heartbeat is due, or 0 for no heartbeats.
	Idle time.Duration
	// Prove reports whether the node still owns the shard, which a heartbeat asserts. It must return false early if
	// the channel is closed. An error ends the watch.
	Prove func(ctx context.Context, changed <-chan struct{}) (bool, error)
	// Each receives the events and the heartbeats. An error ends the watch.
	Each func(*invoke.Event) error
}

// Follow passes the topic's events to a watcher in order, until the watch or the topic ends, or ctx is done. It
// returns the reason. Any goroutine may call it.
func (t *Topic) Follow(ctx context.Context, w Watch) error {
	beat := &time.Ticker{}
	if w.Idle > 0 {
		beat = time.NewTicker(w.Idle)
		defer beat.Stop()
	}
	f := follower{Watch: w, topic: t, seen: w.First}
	if last := t.event.Load(); last != nil && last.After(w.First) {
		f.seen = last
	}
	for e := f.seen; ; {
		err := w.Each(e)
		if err == nil {
			e, err = f.next(ctx, beat.C)
		}
		if err != nil {
			return err
		}
		if w.Idle > 0 {
			beat.Reset(w.Idle)
		}
	}
}

type follower struct {
	Watch

	topic *Topic
	seen  *invoke.Event
}

// next waits for an event that is newer than the last one seen, or returns a heartbeat.
func (f *follower) next(ctx context.Context, beat <-chan time.Time) (*invoke.Event, error) {
	t := f.topic
	for {
		// The order of the loads matters. The shard first stores t.event, then stores t.ended, and
		// closes the channel last.
		changed, ended, event := t.changed.Load(), t.ended.Load(), t.event.Load()
		switch {
		case event != nil && event.After(f.seen):
			f.seen = event
			return event, nil
		case ended != nil:
			return nil, ended
		}
		select {
		case <-*changed:
		case <-beat:
			proven, err := f.Prove(ctx, *changed)
			if err != nil {
				return nil, err
			}
			if proven {
				return f.seen.Heartbeat(), nil
			}
		case <-ctx.Done():
			return nil, invoke.WatchEnded(ctx)
		}
	}
}

// Notifier wakes the watchers of the topics of all shards. Its queue holds each topic at most once, and so is
// bounded by the number of topics.
type Notifier struct {
	goroutine workers.Notifier

	mu    sync.Mutex
	queue []*Topic
}

// Start starts the notifier's goroutine.
func (n *Notifier) Start() { n.goroutine.Start(n.deliver) }

// End wakes the remaining watchers, and waits for the goroutine. No topic may change afterwards.
func (n *Notifier) End() { n.goroutine.End() }

func (n *Notifier) enqueue(t *Topic) {
	if t.queued.Swap(true) {
		return
	}
	n.mu.Lock()
	n.queue = append(n.queue, t)
	n.mu.Unlock()
	n.goroutine.Signal()
}

func (n *Notifier) deliver() {
	n.mu.Lock()
	queue := n.queue
	n.queue = nil
	n.mu.Unlock()
	for _, t := range queue {
		t.queued.Store(false) // clear the flag first, so that any later change queues the topic again
		t.wake()
	}
}
