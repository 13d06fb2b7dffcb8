package actors

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/lease"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/keyspace"
)

// These limits on watchers apply if Config sets none.
const (
	defaultWatchersPerKey   = 16_384
	defaultWatchersPerShard = 65_536
)

var (
	errKeyWatched   = failure.New(failure.Overloaded, "too many watchers on this key").After(time.Second)
	errShardWatched = failure.New(failure.Overloaded, "too many watchers on this key's shard").After(time.Second)
	errEpochRaised  = failure.New(failure.NotOwner, "the shard is raising its epoch; start the watch again")
)

// topic is a watched key during one activation of its shard. It holds only the latest event, which
// all watchers share. A slow watcher gets the latest event when it is ready again, and costs
// nothing in the meantime. Watchers read the atomic fields; only the shard's turn may touch the
// other fields.
type topic struct {
	event   atomic.Pointer[handles.Event]
	ended   atomic.Pointer[failure.Error]
	changed atomic.Pointer[chan struct{}] // closed when there is a new event or the topic ends
	queued  atomic.Bool                   // the topic is in the watchNotifier's queue

	kind     *kindGrains
	term     *lease.Term // the lease term of the topic's activation
	key      string
	watchers int
	noted    bool // the topic's grain is in watches.noted
}

// wake wakes the waiting watchers. A watcher that loaded the old channel finds that channel closed;
// a watcher that loads the new channel sees the new event.
func (t *topic) wake() {
	next := make(chan struct{})
	close(*t.changed.Swap(&next))
}

// watches is the part that publishes the events of watched grains.
type watches struct {
	part
	// noted lists the watched grains that changed in this batch. The list is only used if events do
	// not wait for commits.
	noted []*grain
	n     int // the number of watchers
	// committing holds the events of the commit in flight.
	// Invariant: empty unless a commit is in flight.
	committing []topicEvent
	// unpublished holds the events that are published at the end of the batch, if the lease is
	// still valid.
	unpublished []topicEvent
}

func (ws *watches) audit(a *audit) {
	a.require("watches.committing", len(ws.committing) == 0 || ws.shard.gate.busy())
}

func (ws *watches) anyUnpublished() bool { return len(ws.unpublished) > 0 }

type topicEvent struct {
	topic *topic
	event *handles.Event
}

// watcher is one watch. A watcher is also the completer of the call that begins the watch.
type watcher struct {
	shard   *shard
	started chan error // buffered, with capacity 1
	seen    *handles.Event
	// The shard's turn sets these fields before it sends on the channel started.
	topic *topic
	first *handles.Event // the state that the initial call saw
	gone  bool
}

// Watch calls the callback with the grain's current state, and then with every change. Events are
// durable and arrive in order, but a slow caller gets only the latest event. If the argument idle
// is not 0, the callback gets a heartbeat after that much time without an event.
//
// Watch returns when ctx is done, the callback returns an error, or the shard ends its watches. The
// shard ends watches with STOPPING or NOT_OWNER, and uses NOT_OWNER even if the shard is only
// raising its epoch. The returned error is either the callback's error or a *failure.Error.
func (r *Runtime) Watch(ctx context.Context, shard uint32, kind, key string, idle time.Duration, each func(*handles.Event) error) error {
	w, err := r.beginWatch(shard, kind, key)
	if err != nil {
		return err
	}
	defer w.close()
	select {
	case err := <-w.started:
		if err != nil {
			return w.refused(err)
		}
	case <-ctx.Done():
		return handles.WatchEnded(ctx)
	}
	return w.run(ctx, idle, each)
}

// refused returns the error for a watch that failed to begin.
func (w *watcher) refused(err error) error {
	if w.topic == nil {
		return err
	}
	if ended := w.topic.ended.Load(); ended != nil {
		return ended // instead of the read's error, which may be OUTCOME_UNKNOWN
	}
	return err
}

// run passes one event after another to the callback, until the watch ends.
func (w *watcher) run(ctx context.Context, idle time.Duration, each func(*handles.Event) error) error {
	beat := &time.Ticker{}
	if idle > 0 {
		beat = time.NewTicker(idle)
		defer beat.Stop()
	}
	w.seen = w.first
	if last := w.topic.event.Load(); last != nil && last.After(w.first) {
		w.seen = last
	}
	for e := w.seen; ; {
		err := each(e)
		if err == nil {
			e, err = w.next(ctx, beat.C)
		}
		if err != nil {
			return err
		}
		if idle > 0 {
			beat.Reset(idle)
		}
	}
}

// beginWatch submits the call that begins a watch.
func (r *Runtime) beginWatch(shard uint32, kind, key string) (*watcher, error) {
	if err := keyspace.Check(key); err != nil {
		return nil, err
	}
	index := r.catalog.Index(kind)
	switch {
	case r.life.stopping.Load():
		return nil, errStopping
	case index < 0:
		return nil, r.catalog.Unknown(kind)
	}
	if _, ok := r.kinds[index].kind.New().(Watchable); !ok {
		return nil, failure.New(failure.UnknownMethod, "grains of kind %q cannot be watched", kind)
	}
	s := r.shards[shard]
	w := &watcher{shard: s, started: make(chan error, 1)}
	c := s.newWork(index, key, w, w)
	c.method = "Watch"
	s.submit(c, w)
	return w, nil
}

// Completed implements [Completer]. It is called once the state that the initial call saw is
// durable.
func (w *watcher) Completed(_ uint64, err error) { w.started <- err }

// next waits for an event that is newer than the last one seen, or returns a heartbeat.
func (w *watcher) next(ctx context.Context, beat <-chan time.Time) (*handles.Event, error) {
	t := w.topic
	for {
		// The order of the loads matters. The shard first stores t.event, then stores t.ended, and
		// closes the channel last.
		changed, ended, event := t.changed.Load(), t.ended.Load(), t.event.Load()
		switch {
		case event != nil && event.After(w.seen):
			w.seen = event
			return event, nil
		case ended != nil:
			return nil, ended
		}
		select {
		case <-*changed:
		case <-beat:
			if !w.shard.rt.leases.Valid(t.term) {
				if w.shard.rt.cfg.Witness == nil {
					return nil, errNotOwner
				}
				if !w.confirmed(ctx, *changed) {
					continue
				}
			}
			return w.seen.Heartbeat(), nil
		case <-ctx.Done():
			return nil, handles.WatchEnded(ctx)
		}
	}
}

// confirmed requests a new check of the shard's epoch, and reports whether the check confirms the
// epoch. It returns false early if ctx is done, or if the given channel is closed. Losing the shard
// also closes that channel.
func (w *watcher) confirmed(ctx context.Context, changed <-chan struct{}) bool {
	beat, s := make(chan bool, 1), w.shard
	s.box.post(func() {
		if w.topic.ended.Load() == nil {
			u := s.replies.awaitCheck()
			u.beats = append(u.beats, beat)
		}
	})
	select {
	case found := <-beat:
		return found
	case <-changed:
	case <-ctx.Done():
	}
	return false
}

// close removes the watcher.
func (w *watcher) close() { w.shard.box.post(func() { w.shard.watches.removeWatcher(w) }) }

func (*watcher) needs() needs { return needsGrain | needsUnheld }

// turn begins a watch. Like a read, the call waits at the gate, and runs again if the state that
// the call saw was rolled back.
func (w *watcher) turn(s *shard, g *grain, c *call) {
	ws := &s.watches
	if w.gone {
		c.complete(nil)
		return
	}
	if w.topic == nil {
		if err := ws.addWatcher(g, w); err != nil {
			c.complete(err)
			return
		}
	}
	w.first = ws.newEvent(g)
	s.gate.answer(g, 0, c, nil)
}

// addWatcher adds a watcher to its topic.
func (ws *watches) addWatcher(g *grain, w *watcher) error {
	s := ws.shard
	t := g.kind.topics[g.key]
	switch {
	case ws.n >= s.rt.cfg.WatchersPerShard:
		s.counts.overloaded.Add(1)
		return errShardWatched
	case t != nil && t.watchers >= s.rt.cfg.WatchersPerKey:
		s.counts.overloaded.Add(1)
		return errKeyWatched
	case t == nil:
		changed := make(chan struct{})
		t = &topic{kind: g.kind, key: g.key, term: s.ownership.leaseTerm()}
		t.changed.Store(&changed)
		if g.kind.topics == nil {
			g.kind.topics = make(map[string]*topic)
		}
		g.kind.topics[g.key] = t
		g.set(watched)
	}
	t.watchers++
	ws.n++
	w.topic = t
	s.counts.watchers.Store(int64(ws.n))
	return nil
}

// removeWatcher removes a watcher from its topic, and removes the topic if no watcher remains.
func (ws *watches) removeWatcher(w *watcher) {
	t := w.topic
	w.gone = true
	if t == nil || t.kind.topics[t.key] != t {
		return // the watcher had no turn, or its topic has ended
	}
	t.watchers--
	ws.n--
	ws.shard.counts.watchers.Store(int64(ws.n))
	if t.watchers > 0 {
		return
	}
	delete(t.kind.topics, t.key)
	if g := t.kind.grains.Get(t.key); g != nil {
		g.clear(watched)
	}
}

// newEvent returns an event with a grain's current state.
func (ws *watches) newEvent(g *grain) *handles.Event {
	s := ws.shard
	state, ok := g.state.(Watchable)
	if !ok {
		return nil // unreachable: only Watchables have topics
	}
	s.counts.events.Add(1)
	return handles.NewEvent(state.Event(handles.Place{Epoch: s.ownership.epoch(), Sequence: s.numbers.nextEvent()}, s.now()))
}

// encode captures the event of a grain that is being committed. Watchers get this state when the
// commit is durable, even if later turns have changed the grain again.
func (ws *watches) encode(g *grain) {
	if t := g.kind.topics[g.key]; t != nil && !ws.shard.rt.openWatches {
		ws.committing = append(ws.committing, topicEvent{t, ws.newEvent(g)})
	}
}

// noteChanged lists a changed grain for publishNoted, if events do not wait for commits.
func (ws *watches) noteChanged(g *grain) {
	if t := g.kind.topics[g.key]; t != nil && ws.shard.rt.openWatches && !t.noted {
		t.noted = true
		ws.noted = append(ws.noted, g)
	}
}

// publishNoted publishes an event for each grain that changed in this batch.
func (ws *watches) publishNoted() {
	for i, g := range ws.noted {
		if t := g.kind.topics[g.key]; t != nil {
			t.noted = false
			if !g.is(dropped) {
				ws.publish(t, ws.newEvent(g))
			}
		}
		ws.noted[i] = nil
	}
	ws.noted = ws.noted[:0]
}

// committed publishes the events of the commit that has become durable.
func (ws *watches) committed() {
	for _, f := range ws.committing {
		ws.publish(f.topic, f.event)
	}
	ws.dropEvents()
}

// dropEvents clears the events of a commit that has ended.
func (ws *watches) dropEvents() {
	clear(ws.committing)
	ws.committing = ws.committing[:0]
}

// publish sets a topic's event. In a leased shard, setting the event is deferred to the end of the
// batch.
func (ws *watches) publish(t *topic, e *handles.Event) {
	if !ws.shard.ownership.leased() {
		ws.setEvent(t, e)
		return
	}
	ws.unpublished = append(ws.unpublished, topicEvent{t, e})
}

// setEvent replaces a topic's event. The watchNotifier wakes the watchers, so the cost for the turn
// does not depend on the number of watchers.
func (ws *watches) setEvent(t *topic, e *handles.Event) {
	t.event.Store(e)
	ws.shard.rt.watchNotifier.enqueue(t)
}

// reset ends all watches. It is also called within an activation, when the lease expires.
func (ws *watches) reset() {
	s := ws.shard
	reason := s.ownership.watchError()
	for i := range s.rt.kinds {
		k := s.residents.ofKind(i)
		for _, t := range k.topics {
			t.ended.Store(reason)
			s.rt.watchNotifier.enqueue(t)
		}
		k.topics = nil
	}
	*ws = watches{part: ws.part}
	s.counts.watchers.Store(0)
}

// publishReleased publishes the events that were deferred to the end of the batch.
func (ws *watches) publishReleased() {
	for i, e := range ws.unpublished {
		ws.setEvent(e.topic, e.event)
		ws.unpublished[i] = topicEvent{}
	}
	ws.unpublished = ws.unpublished[:0]
}
