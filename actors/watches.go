package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/live"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
)

// A watched key of a built-in kind has a topic, which holds its latest event; see package live. An event holds the state that
// a commit writes. It is captured when the commit starts, and published when the commit is durable. Topics outlive the
// eviction of their grains, and end with the activation.

// These limits on watchers apply if Config sets none.
const (
	defaultWatchersPerKey   = 16_384
	defaultWatchersPerShard = 65_536
)

var errEpochRaised = failure.New(failure.NotOwner, "the shard is raising its epoch; start the watch again")

// watches is the part that turns the changes of watched grains into events, which package live delivers.
type watches struct {
	part
	// noted lists the watched grains that changed in this batch. The list is only used if events do
	// not wait for commits.
	noted []*grain
	// Invariant: no event waits for a commit unless one is in flight.
	topicSet live.Topics
}

func (ws *watches) init(s *shard) {
	cfg := &s.rt.cfg
	ws.shard = s
	ws.topicSet.Init(live.TopicsConfig{
		Notifier: &s.rt.watchNotifier, PerKey: cfg.WatchersPerKey, PerShard: cfg.WatchersPerShard, Withholds: cfg.Leased,
	})
}

func (ws *watches) audit(a *audit) {
	a.require("watches.committing", !ws.topicSet.Committing() || ws.shard.gate.busy())
}

// anyUnpublished reports whether events wait for the end of the batch, when the lease is checked.
func (ws *watches) anyUnpublished() bool { return ws.topicSet.Withholding() }

// watcher is one watch. A watcher is also the completer of the call that begins the watch.
type watcher struct {
	shard   *shard
	key     string
	started chan error // buffered, with capacity 1
	// The shard's turn sets these fields before it sends on the channel started.
	topic *live.Topic
	kind  *kindGrains
	term  *epochs.LeaseTerm // the lease term of the topic's activation
	first *invoke.Event     // the state that the initial call saw
	gone  bool
}

// Watch calls the callback with the grain's current state, and then with every change. Events are
// durable and arrive in order, but a slow caller gets only the latest event. If the argument idle
// is not 0, the callback gets a heartbeat after that much time without an event. An event is the
// state that a commit has written, so it can repeat the previous one. Evicting the grain does not
// end the watch.
//
// Watch returns when ctx is done, the callback returns an error, or the shard ends its watches. The
// shard ends watches with STOPPING or NOT_OWNER, and uses NOT_OWNER even if the shard is only
// raising its epoch. The returned error is either the callback's error or a *failure.Error.
func (r *Runtime) Watch(ctx context.Context, shard uint32, kind, key string, idle time.Duration, each func(*invoke.Event) error) error {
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
		return invoke.WatchEnded(ctx)
	}
	return w.topic.Follow(ctx, live.Watch{First: w.first, Idle: idle, Prove: w.prove, Each: each})
}

// refused returns the error for a watch that failed to begin.
func (w *watcher) refused(err error) error {
	if w.topic == nil {
		return err
	}
	if ended := w.topic.Ended(); ended != nil {
		return ended // instead of the read's error, which may be OUTCOME_UNKNOWN
	}
	return err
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
	w := &watcher{shard: s, key: key, started: make(chan error, 1)}
	c := s.newWork(index, key, w, w)
	c.method = "Watch"
	s.submit(c, w)
	return w, nil
}

// Completed implements [Completer]. It is called once the state that the initial call saw is
// durable.
func (w *watcher) Completed(_ uint64, err error) { w.started <- err }

// prove implements live.Watch.Prove. Without a valid lease, it has the store check the shard's epoch. Losing
// the shard closes the given channel.
func (w *watcher) prove(ctx context.Context, changed <-chan struct{}) (bool, error) {
	s := w.shard
	if s.rt.leases.Valid(w.term) {
		return true, nil
	}
	if s.rt.cfg.Witness == nil {
		return false, errNotOwner
	}
	beat := make(chan bool, 1)
	s.box.post(func() {
		if w.topic.Ended() == nil {
			u := s.replies.awaitCheck()
			u.beats = append(u.beats, beat)
		}
	})
	select {
	case found := <-beat:
		return found, nil
	case <-changed:
	case <-ctx.Done():
	}
	return false, nil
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
	t, err := ws.topicSet.Add(&g.kind.topics, g.key)
	if err != nil {
		s.counts.overloaded.Add(1)
		return err
	}
	g.set(watched)
	w.topic = t
	w.kind = g.kind
	w.term = s.ownership.leaseTerm()
	s.counts.watchers.Store(int64(ws.topicSet.Watchers()))
	return nil
}

// removeWatcher removes a watcher from its topic, if it has had its turn.
func (ws *watches) removeWatcher(w *watcher) {
	w.gone = true
	if w.topic != nil && ws.topicSet.Remove(w.topic) {
		if g := w.kind.grains.Get(w.key); g != nil {
			g.clear(watched)
		}
	}
	ws.shard.counts.watchers.Store(int64(ws.topicSet.Watchers()))
}

// newEvent returns an event with a grain's current state.
func (ws *watches) newEvent(g *grain) *invoke.Event {
	s := ws.shard
	state, ok := g.state.(Watchable)
	if !ok {
		return nil // unreachable: only Watchables have topics
	}
	s.counts.events.Add(1)
	return invoke.NewEvent(state.Event(handles.Place{Epoch: s.ownership.epoch(), Sequence: s.numbers.nextEvent()}, s.now()))
}

// encode captures the event of a grain that is being committed. Watchers get this state when the
// commit is durable, even if later turns have changed the grain again.
func (ws *watches) encode(g *grain) {
	t := g.kind.topics[g.key]
	if t == nil || ws.shard.rt.openWatches {
		return
	}
	if _, mayBeQuiet := g.state.(kind.Quieter); t.Noted || !mayBeQuiet {
		ws.topicSet.Encode(t, ws.newEvent(g))
	}
	t.Noted = false
}

// noteChanged notes that a changed grain needs an event. If events do not wait for commits, it lists the grain for
// publishNoted.
func (ws *watches) noteChanged(g *grain) {
	t := g.kind.topics[g.key]
	if t == nil || t.Noted {
		return
	}
	if state, ok := g.state.(kind.Quieter); ok && state.Quiet() {
		return
	}
	t.Noted = true
	if ws.shard.rt.openWatches {
		ws.noted = append(ws.noted, g)
	}
}

// publishNoted publishes an event for each grain that changed in this batch.
func (ws *watches) publishNoted() {
	for i, g := range ws.noted {
		if t := g.kind.topics[g.key]; t != nil {
			t.Noted = false
			if !g.is(dropped) {
				ws.topicSet.Publish(t, ws.newEvent(g))
			}
		}
		ws.noted[i] = nil
	}
	ws.noted = ws.noted[:0]
}

func (ws *watches) committed() { ws.topicSet.Committed() }
func (ws *watches) rollback()  { ws.topicSet.Rollback() }

// publishReleased publishes the events that have waited for the end of the batch.
func (ws *watches) publishReleased() { ws.topicSet.Release() }

// reset ends all watches. It is also called within an activation, when the lease expires.
func (ws *watches) reset() {
	s := ws.shard
	ws.topicSet.End(s.ownership.watchError())
	ws.noted = nil
	s.counts.watchers.Store(0)
}
