package actors

import (
	"context"
	"testing"

	"github.com/quern-io/quern/actors/internal/catalog"
	"github.com/quern-io/quern/actors/internal/collection"
	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/storage/memory"
)

// auditedShard returns a serving shard with one grain. Its runtime has no goroutines.
func auditedShard(t *testing.T) (*shard, *grain) {
	t.Helper()
	r, err := New(Config{Store: memory.New(1)})
	if err != nil {
		t.Fatal(err)
	}
	s := r.shards[0]
	s.ownership.enter(serving)
	return s, s.residents.newGrain(s.residents.ofKind(0), "a")
}

// loadNow starts a read of the store, and does the work of the loader and of the mailbox for it.
func loadNow(s *shard, start func()) {
	s.box.enter() // so that the event is only queued
	start()
	s.rt.loader.Drain(context.Background())
	s.box.gather()
	s.box.todo.event()
}

func TestAuditDoesNotAllocate(t *testing.T) {
	s, g := auditedShard(t)
	s.gate.markDirty(g)
	s.mail.addToOutbox(1, new(message), nil)
	var field string
	if n := testing.AllocsPerRun(1000, func() { field = s.audit() }); n > 0 || field != "" {
		t.Errorf("%v allocations, and a violation of %q", n, field)
	}
}

// TestAuditNotices breaks each invariant.
func TestAuditNotices(t *testing.T) {
	t.Parallel()
	var (
		s *shard
		g *grain
	)
	for field, plant := range map[string]func(){
		"shard.waiting":         func() { new(waitQueue).add(&s.waiting, new(call)) },
		"shard.parked":          func() { new(waitQueue).add(&s.parked, new(call)) },
		"ownership.phase":       func() { s.ownership.enter(frozen) },
		"ownership.term":        func() { s.rt.cfg.Leased = true },
		"ownership.deferred":    func() { s.ownership.deferCall(new(call)) },
		"replies.outgoing":      func() { s.replies.outgoing.push(new(call)) },
		"gate.request":          func() { s.gate.markDirty(g); s.gate.request = notRequested },
		"gate.buffer":           func() { s.gate.buffer.Add(0, 0, true) },
		"gate.dirtyCalls":       func() { s.gate.dirtyCalls.add(&s.waiting, new(call)) },
		"gate.dirtyGrains":      func() { g.set(dirty) },
		"gate.committingGrains": func() { g.set(committing) },
		"residents.ring":        func() { s.ownership.enter(fenced) },
		"residents.weight":      func() { s.residents.charge(1) },
		"residents.bytes":       func() { g.charged++ },
		"extra.slow":            func() { g.set(busy) },
		"extra.pins":            func() { g.extras().pins-- },
		"extra.busyCalls":       func() { g.extras().busyCalls.add(&s.parked, new(call)) },
		"dedupTable.changed":    func() { s.dedup.table(g).changed = []*dedupEntry{{}} },
		"guardTable.changed":    func() { g.extras().guards = &guardTable{changed: true} },
		"inbox.changed":         func() { g.ownInbox().changed = []*message{{}} },
		"inbox.queues":          func() { g.ownInbox().queues.volume.n++ },
		"inbox.held":            func() { g.ownInbox().held.volume.n++ },
		"waits.slow":            func() { s.waits.slow.running = []*slowCall{{}} },
		"watches.committing":    func() { s.watches.topicSet.Encode(nil, nil) },
		"timers.committing":     func() { s.timers.Put(new(commit.Buffer), record.TimerKey{Due: 1}) },
		"sessions.openers":      func() { s.sessions.openers.add(&s.waiting, new(call)) },
		"dedup.committing":      func() { s.dedup.committing = []*dedupEntry{{}} },
		"transactions.running":  func() { s.transactions.running = new(stepRun) },
		"transactions.loadWaiters": func() {
			loadNow(s, s.decisions.Load)
			s.transactions.loadWaiters.add(&s.waiting, new(call))
		},
		"holds.grains": func() { s.holds.grains = []*grain{g} },
		"extra.hold":   func() { g.set(held) },
		"mail.outboxWaiters": func() {
			loadNow(s, s.outbox.Load)
			s.mail.outboxWaiters.add(&s.waiting, new(call))
		},
		"outbox.queues": func() {
			s.outbox.Add(1, outgoing{Number: 2})
			s.outbox.Add(1, outgoing{Number: 1})
		},
		"membership.entered":  func() { s.mail.joint.passes = true },
		"membership.holds":    func() { outboxHost{shardHost{s.activation}}.OpenJoint(); s.needsFlush = false },
		"localQueue.n":        func() { s.mail.queue().n++ },
		"localQueue.receiver": func() { s.mail.queue().admitFor(&s.gate) },
		"localQueue.pending": func() {
			s.rt.mail.local = false
			s.mail.queue().pending, s.mail.queue().n = []*message{{}}, 1
		},
		"localQueue.holds":    func() { s.mail.queue().holds = true },
		"localQueue.reserved": func() { s.mail.queue().reserved++ },
		"tasks.committing":    func() { s.tasks.committing = []taskTransition{{}} },
		"tasks.count":         func() { s.tasks.count.Add(1) },
		"shard.effects":       func() { s.effects.wake("waiter") },
		"marker.committing":   func() { encodeMarker(s) },
		"collections.sweep":   func() { encodeGarbage(s) },
	} {
		s, g = auditedShard(t)
		plant()
		if got := s.audit(); got != field {
			t.Errorf("got a violation of %q, want %q", got, field)
		}
	}
}

// indexedKind is a kind that has only a name and an index.
type indexedKind struct{ kind.Indexer }

func (indexedKind) Name() string          { return "Indexed" }
func (indexedKind) New() State            { return Stateless{} }
func (indexedKind) Indexes() []kind.Index { return []kind.Index{{Name: "any"}} }
func (indexedKind) Periods() string       { return "" }

// encodeMarker makes the shard's passes encode a marker, although no commit starts.
func encodeMarker(s *shard) {
	s.rt.catalog, _ = catalog.New("", []Kind{indexedKind{}})
	s.passes.Init(passHost{shardHost{s.activation}}, s.rt.newPasses(len(s.rt.shards)))
	s.passes.Loaded(s.passes.Wanted())
	s.passes.Encode(new(commit.Buffer))
}

// littered is a shard that always finds garbage, without a goroutine.
type littered struct{ sweepHost }

func (littered) Read(read func(context.Context) func())  { read(context.Background())() }
func (littered) Delete(*collection.Garbage) (bool, bool) { return true, false }

// encodeGarbage makes the shard's sweep encode a page, although no commit starts.
func encodeGarbage(s *shard) {
	s.sweep.Init(littered{sweepHost{shardHost{s.activation}}})
	s.sweep.Resume()
	s.sweep.Continue()
	s.sweep.Encoded(false)
}

// TestEmptyCommitReleasesItsGrains checks that a grain can be evicted after a message has come and gone
// between two commits.
func TestEmptyCommitReleasesItsGrains(t *testing.T) {
	t.Parallel()
	s, g := auditedShard(t)
	msg := new(message)
	s.mail.keep(g, g.ownInbox(), msg)
	s.mail.remove(g, g.inbox(), msg)
	s.gate.request = asked
	s.startCommit()
	if field := s.audit(); field != "" || !g.evictable(0, false) {
		t.Errorf("the grain has the flags %b, with a violation of %q", g.flags, field)
	}
}

// TestAwaitedCommitIsNotPostponed covers the turns whose timers someone waits for. A timer fires only
// once it is in the store.
func TestAwaitedCommitIsNotPostponed(t *testing.T) {
	t.Parallel()
	for name, turn := range map[string]func(*shard, *grain){
		"plain":       func(*shard, *grain) {},
		"reminder":    func(s *shard, g *grain) { s.mail.keep(g, g.ownInbox(), new(message)) },
		"watcher":     func(_ *shard, g *grain) { g.set(watched) },
		"parked call": func(_ *shard, g *grain) { g.set(awaited) },
	} {
		s, g := auditedShard(t)
		turn(s, g)
		s.gate.markChanged(g, 0)
		s.startCommit()
		if got := s.gate.postpone(1 << 20); got != (name == "plain") {
			t.Errorf("%s: postponed is %t", name, got)
		}
	}
}
