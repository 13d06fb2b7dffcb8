package actors

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// signal sends on a buffered channel, unless the channel is full.
func signal(to chan<- struct{}) {
	select {
	case to <- struct{}{}:
	default:
	}
}

// receive waits for a channel. It returns false if ctx ends first.
func receive(ctx context.Context, from <-chan struct{}) bool {
	select {
	case <-from:
		return true
	case <-ctx.Done():
		return false
	}
}

// pause waits for d, or for a signal on skip, which may be nil. It returns false if ctx ends first.
func pause(ctx context.Context, d time.Duration, skip <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-skip:
	case <-ctx.Done():
		return false
	}
	return true
}

// notifier calls a function on a dedicated goroutine after each signal. All signals that arrive
// during a call are coalesced into one more call.
type notifier struct {
	wake, stop chan struct{}
	group      sync.WaitGroup
}

func (n *notifier) start(deliver func()) {
	n.wake, n.stop = make(chan struct{}, 1), make(chan struct{})
	n.group.Go(func() {
		for {
			select {
			case <-n.wake:
				deliver()
			case <-n.stop:
				deliver()
				return
			}
		}
	})
}

func (n *notifier) signal() { signal(n.wake) }

// end calls the function one last time and waits for that call to return. The method signal must
// not be called afterwards.
func (n *notifier) end() {
	close(n.stop)
	n.group.Wait()
}

// watchNotifier wakes the watchers of changed topics. The notifier's queue holds each topic at most
// once, so the queue's length is bounded by the number of topics.
type watchNotifier struct {
	notifier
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
	w.signal()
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

// ownershipEvents calls Config.OnEpoch and Config.OnFenced. It uses a dedicated goroutine, because
// the turn that reports an event may be running on a goroutine of the lease owner, and the lease
// owner is also the receiver of the event. Only a shard's latest event of each type is kept.
type ownershipEvents struct {
	notifier
	cfg    *Config
	mu     sync.Mutex
	events map[uint32]ownershipEvent // by shard; protected by mu
}

// ownershipEvent records that a shard has raised its epoch or was fenced, until the component that
// manages the leases has been told. An epoch of 0 means that there is no event of that type.
type ownershipEvent struct {
	raised, fenced uint64
	known          uint64 // the store's epoch, which fenced the shard
}

func (o *ownershipEvents) raised(s *shard, epoch uint64) {
	o.add(s, func(e *ownershipEvent) { e.raised = epoch })
}

func (o *ownershipEvents) fenced(s *shard, epoch, known uint64) {
	o.add(s, func(e *ownershipEvent) { e.fenced, e.known = epoch, known })
}

func (o *ownershipEvents) add(s *shard, change func(*ownershipEvent)) {
	o.mu.Lock()
	e := o.events[s.id]
	change(&e)
	if o.events == nil {
		o.events = make(map[uint32]ownershipEvent)
	}
	o.events[s.id] = e
	o.mu.Unlock()
	o.signal()
}

func (o *ownershipEvents) deliver() {
	o.mu.Lock()
	events := o.events
	o.events = nil
	o.mu.Unlock()
	for _, shard := range slices.Sorted(maps.Keys(events)) {
		e := events[shard]
		if e.fenced < e.raised { // the fenced epoch belongs to an earlier lease term
			o.reportFenced(shard, e)
			e.fenced = 0
		}
		if e.raised != 0 && o.cfg.OnEpoch != nil {
			o.cfg.OnEpoch(shard, e.raised)
		}
		o.reportFenced(shard, e)
	}
}

func (o *ownershipEvents) reportFenced(shard uint32, e ownershipEvent) {
	if e.fenced != 0 && o.cfg.OnFenced != nil {
		o.cfg.OnFenced(shard, e.fenced, e.known)
	}
}
