package actors

import (
	"context"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/entries"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/imports"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// collections is the part of a shard that keeps the tables and feeds of grains; see package
// entries. Each collection is described by a head, which is loaded, evicted and rolled back with
// its grain.
type collections struct {
	part
	entries *entries.Shard
	// own is the Tx that is reused by all turns that run on the shard.
	own     *entries.Tx
	uploads imports.Uploads
}

func (cs *collections) audit(a *audit) {
	a.require("collections.sweep", !cs.shard.sweep.Committing() || cs.shard.gate.busy())
}

// sharedEntries holds what the collections of all shards share.
type sharedEntries struct {
	cache entries.Cache
	reads chan struct{} // see entries.Config.Reads
}

// limitEntryCache divides the budget between the grains and the cached entries, according to their
// current sizes.
func (r *Runtime) limitEntryCache() {
	limit := r.budget.ShareWithCache(r.entries.cache.Used())
	r.entries.cache.SetLimit(min(limit, int64(r.cfg.EntryCacheBytes)))
}

func (cs *collections) init(s *shard, a *activation) {
	rt := s.rt
	cs.shard = s
	cs.entries = entries.NewShard(entries.Config{
		Cache: &rt.entries.cache, Store: rt.store, ID: s.id, Reads: rt.entries.reads, ReadTimeout: readTimeout, Next: s.numbers.next,
		MayStore:      func() error { return rt.cfg.UseFeature(FeatureCollections) },
		MayStoreTimes: func() error { return rt.cfg.UseFeature(featureIndexes) },
		MaySubscribe:  func() error { return rt.cfg.UseFeature(featureSubscriptions) },
	})
	cs.own = cs.entries.NewTx()
	cs.uploads.Init(uploadHost{shardHost{a}}, cs.entries)
}

// start makes the sweep look for garbage that an earlier activation has left behind.
func (cs *collections) start() {
	if cs.shard.rt.kinds.keepsCollections() {
		cs.shard.sweep.Resume()
	}
}

// collections returns the grain's collections, or nil if the grain has had no collections since it
// was loaded.
func (g *grain) collections() *entries.Grain {
	if g.extra == nil {
		return nil
	}
	return g.extra.collections
}

// of is like grain.collections, but never returns nil.
func (cs *collections) of(g *grain) *entries.Grain {
	x := g.extras()
	if x.collections == nil {
		x.collections = cs.entries.NewGrain(g.kind.kind.Name(), g.key, nil)
	}
	return x.collections
}

// install gives a grain that has just been loaded the collections that its stored heads describe.
// It does so even if the kind no longer declares any collections, so that they can still be
// deleted.
func (cs *collections) install(g *grain, stored []byte) error {
	heads, err := record.DecodeHeads(stored)
	if err != nil {
		return undecodable(g, err)
	}
	if heads != nil {
		g.set(keeps)
		g.extras().collections = cs.entries.NewGrain(g.kind.kind.Name(), g.key, heads)
	}
	return nil
}

// readLateHeads reads a grain's heads if its kind declares no collections but its state turns out
// to have a kind.Mark.
func (r shardReader) readLateHeads(ctx context.Context, w *wanted) error {
	k := w.grain.kind
	if _, marked := kind.CutMark(w.state); !marked || k.keeps || !k.detaches {
		return nil
	}
	key := record.AppendHeadsKey(nil, k.kind.Name(), w.grain.key)
	if err := r.store.Read(ctx, r.shard, [][]byte{key}, func(_ int, value []byte) { w.heads = append([]byte{}, value...) }); err != nil {
		return host.Unreadable(err)
	}
	return nil
}

// begin returns the Tx for a new turn of a grain that has the flag keeps. If the turn applies the result of
// a handler that ran off the shard, it takes over that handler's changes.
func (cs *collections) begin(g *grain, c *call) *entries.Tx {
	if c.finished {
		return c.slow.entries
	}
	tx := cs.open(g)
	if g.is(held) {
		tx.Show(cs.shard.holds.decidedChanges(g))
	}
	return tx
}

// open returns the shard's Tx, without any changes, for a turn of g.
func (cs *collections) open(g *grain) *entries.Tx {
	cs.own.Begin(g.collections(), g.kind.kind.Name(), g.key)
	return cs.own
}

// fork returns the Tx for a handler that runs off the shard, or nil if the grain cannot have
// collections.
func (cs *collections) fork(ctx context.Context, g *grain, readOnly bool) *entries.Tx {
	if !g.is(keeps) {
		return nil
	}
	tx := cs.of(g).Fork(ctx, readOnly)
	if g.is(held) {
		tx.Show(cs.shard.holds.decidedChanges(g))
	}
	return tx
}

// snapshots returns the number of reads that are running off the shard.
func (cs *collections) snapshots() int { return cs.entries.Snapshots() }

// abandon replaces the reusable Tx, because a handler that does not return may still be using the
// old Tx.
func (cs *collections) abandon() { cs.own = cs.entries.NewTx() }

// apply applies the changes of a turn that has succeeded. Those changes cause the state to be
// rewritten only if its kind.Mark is added or removed, so the cost of writing an entry does not
// depend on the size of the state.
func (cs *collections) apply(g *grain, tx *entries.Tx) {
	if !tx.Changed() {
		return
	}
	s := cs.shard
	all := cs.of(g)
	marked, report := all.HasEntries(), *tx.Publishing()
	s.gate.charge(tx.Apply(all))
	s.grainChanged(g)
	switch {
	case marked != all.HasEntries():
		s.gate.markDirty(g)
	case !g.is(dirty):
		s.gate.markDirty(g)
		g.set(mailOnly)
	}
	s.subscriptions.finishTurn(g, &report)
}

// changed reports whether the next commit has records to write, even if no grain is dirty.
func (cs *collections) changed() bool { return cs.entries.Changed() }

// encode adds the changed entries and heads to the commit.
func (cs *collections) encode(f *commit.Buffer) {
	var garbage bool
	f.Records, garbage = cs.entries.Encode(f.Records)
	cs.shard.sweep.Encoded(garbage)
}

// committed lets the entries of the commit be evicted, and lets the sweep continue.
func (cs *collections) committed() {
	cs.entries.Committed()
	cs.shard.sweep.Committed()
}

// rollback discards the changes that are not durable. The gate has already discarded the changed
// grains.
func (cs *collections) rollback() {
	cs.entries.Rollback()
	cs.shard.sweep.Rollback()
	cs.uploads.Reset()
	if cs.entries.ForgetImports() { // the sweep deletes the chunks that were stored
		cs.shard.sweep.StartOver()
	}
}

// reset ends the uploads, and frees the cached entries.
func (cs *collections) reset() {
	cs.uploads.Reset()
	for g := range cs.shard.residents.all {
		g.collections().Close()
	}
}
