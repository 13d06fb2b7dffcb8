package actors

import (
	"context"
	"errors"
	"log/slog"
	"math/bits"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/indexing"
	"github.com/quern-io/quern/actors/internal/isolation/blocks"
	"github.com/quern-io/quern/actors/internal/live"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/resident"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/storage"
)

// residents is the part that loads grains and keeps them in memory. It evicts with the clock
// algorithm, which approximates "least recently used" without writing to other grains on each use.
// A cursor (the clock's "hand") moves around a ring of all grains, and evicts the grains that have
// not been used since the cursor last passed them.
type residents struct {
	part
	load loadQueue
	// deleted holds the grains that were deleted recently. deletedAt is the time for evictDeleted, or 0.
	deleted   map[*grain]struct{}
	deletedAt atomic.Int64
	// written holds the grains that may have data in fields that are not stored; see residents_unstored.go.
	written map[*grain]struct{}
	// behind lists the kinds for which the warning about states from a newer version has been logged.
	behind []*kindGrains
	// Invariant: each grain is at its ringIndex and in kinds. The ring is empty unless the shard is active.
	ring   []*grain
	hand   int
	weight int           // Invariant: the sum of the grains' weights.
	bytes  residentBytes // Invariant: the total is the sum of the grains' charges.
	// kinds is indexed like Runtime.kinds. Every turn reads this field, so the field comes last in
	// the struct, next to the gate in memory. The slice never changes, so a prefetcher may read it.
	kinds []kindGrains
}

// audit reports whether it has visited the grains.
func (r *residents) audit(a *audit) (complete bool) {
	a.require("residents.ring", len(r.ring) == 0 || r.shard.ownership.active())
	if len(r.ring) > auditLimit {
		return false
	}
	weight, bytes := 0, int64(0)
	for i, g := range r.ring {
		a.require("residents.ring", int(g.ringIndex) == i && g.kind.grains.Get(g.key) == g && !g.is(dropped))
		weight += g.weight()
		bytes += g.charged.bytes()
		g.audit(a)
	}
	found := 0
	for i := range r.kinds {
		found += r.kinds[i].grains.Len()
	}
	a.require("residents.ring", found == len(r.ring))
	a.require("residents.weight", weight == r.weight)
	a.require("residents.bytes", bytes == r.bytes.total)
	return true
}

// grainIndex finds grains by key.
type grainIndex = resident.Table[grain, *grain]

// Key implements resident.Item.
func (g *grain) Key() string { return g.key }

// kindGrains holds a shard's grains of one kind.
type kindGrains struct {
	grains         grainIndex
	undo           State           // a copy of the state from before the turn
	sized          bool            // the states are Sizers
	undoes         bool            // the states are Undoers, and the field undo is their undo log
	pins           bool            // the states are Pinners
	userCode       bool            // the states are Detachers
	sends          bool            // the grains send messages, so their inboxes are loaded with them
	hasCollections bool            // the kind declares collections, whose heads are loaded with the grains
	tasks          bool            // the kind has tasks
	unstored       bool            // the states have fields that are not stored
	topics         live.TopicTable // topics outlive the eviction of their grains
	kind           Kind

	// These fields locate the kind's measurements; see package telemetry. With them, the struct fills one
	// cache line.
	firstSeries, firstSize int32
}

func (r *residents) init(s *shard) {
	r.shard = s
	r.kinds = make([]kindGrains, len(s.rt.kinds))
	for i, k := range s.rt.kinds {
		undo := k.kind.New()
		r.kinds[i] = kindGrains{kind: k.kind, undo: undo, hasCollections: k.hasCollections, tasks: k.tasks}
		of := &r.kinds[i]
		_, of.sized = undo.(Sizer)
		_, of.undoes = undo.(Undoer)
		_, of.pins = undo.(Pinner)
		_, of.userCode = undo.(kind.Detacher)
		of.unstored = kind.HasUnstored(undo)
		of.firstSeries, of.firstSize = s.rt.methods.Locate(i)
	}
}

// reset passes the calls that are waiting for a load to the next activation. It also frees the
// grains, because a session's memo or a stuck handler may keep the activation reachable.
func (r *residents) reset() {
	s := r.shard
	for g := range r.all {
		if g.extra != nil {
			s.ownership.deferAll(&g.extra.loadWaiters)
		}
	}
	for i := range r.kinds {
		r.kinds[i].grains.Clear()
	}
	r.ring, r.bytes.total = nil, 0
	r.deleted, r.written = nil, nil
	r.load.last = nil
	r.publishBytes(0)
	s.counts.resident.Store(0)
}

// ofKind returns the grains of the kind with the given index.
func (r *residents) ofKind(kindIndex int) *kindGrains { return &r.kinds[kindIndex] }

// sessions returns the grains that are sessions.
func (r *residents) sessions() *kindGrains { return &r.kinds[len(r.kinds)-1] }

// lookup returns a resident grain, or nil. Unlike residents.find, lookup starts no load.
func (r *residents) lookup(kindIndex int, key string) *grain {
	return r.kinds[kindIndex].grains.Get(key)
}

// all yields every resident grain, kind by kind. No grain may be dropped meanwhile.
func (r *residents) all(yield func(*grain) bool) {
	for i := range r.kinds {
		for g := range r.kinds[i].grains.All {
			if !yield(g) {
				return
			}
		}
	}
}

// charge accounts for a change in the weight of a resident grain. delta may be negative.
func (r *residents) charge(delta int) { r.weight += delta }

// overfull reports whether the weight is so far above the limit that no grain may be added.
func (r *residents) overfull() bool {
	rt := r.shard.rt
	return r.weight >= 4*rt.budget.GrainsPerShard()+rt.cfg.WaitLimit
}

// trim evicts grains beyond the limits, and publishes the metrics.
func (r *residents) trim() {
	s := r.shard
	evicted := 0
	if limit := s.rt.budget.GrainsPerShard(); r.weight > limit {
		evicted = r.evict(limit, s.now())
	}
	evicted += r.trimBytes()
	if evicted > 0 {
		s.counts.evicted.Add(uint64(evicted))
	}
	publishCount(&s.counts.resident, r.weight)
	publishCount(&s.counts.sessions, r.sessions().grains.Len())
}

// find returns a resident grain, or creates one and queues its load.
func (r *residents) find(kindIndex int, key string) *grain {
	return r.findOrLoad(kindIndex, key, false)
}

// findOrLoad is like find. If inbox is true, a new load always includes the grain's inbox.
func (r *residents) findOrLoad(kindIndex int, key string, inbox bool) *grain {
	k := &r.kinds[kindIndex]
	g := k.grains.Get(key)
	if g != nil {
		if !g.is(touched) { // avoid a needless write, which would invalidate the cache line on other processors
			g.set(touched)
		}
		return g
	}
	g = r.newGrain(k, key)
	g.set(loading)
	r.want(g, false, inbox || k.sends)
	return g
}

// newGrain makes a grain resident. It copies the key, which may be a slice of a larger
// string.
func (r *residents) newGrain(k *kindGrains, key string) *grain {
	key = strings.Clone(key)
	g := &grain{key: key, kind: k, state: k.kind.New()}
	if k.topics[key] != nil {
		g.set(watched)
	}
	if k.hasCollections {
		g.set(hasCollections)
	}
	if k.tasks { // a task keeps running if a rollback drops its grain
		g.set(mayHaveLocals)
	}
	k.grains.Add(g)
	r.add(g)
	return g
}

// memoryFull reports whether there is no room for the key's grain: the grain is not in memory, and
// too few resident grains can be evicted.
func (r *residents) memoryFull(kindIndex int, key string) bool {
	return r.overfull() && r.lookup(kindIndex, key) == nil
}

func (r *residents) add(g *grain) {
	g.ringIndex = int32(len(r.ring))
	r.ring = append(r.ring, g)
	r.weight += g.weight()
	r.measure(g)
}

// evict drops grains until the weight is at most limit. The number of grains that evict visits is
// bounded by the excess weight, with an allowance for grains that must be skipped because they were
// used recently or are not durable yet.
func (r *residents) evict(limit int, now int64) (evicted int) {
	for range min(64+2*max(0, r.weight-limit), 2*len(r.ring)) {
		if r.weight <= limit || len(r.ring) == 0 {
			return evicted
		}
		evicted += r.visit(now, false)
	}
	return evicted
}

// visit evicts the grain under the hand and returns 1, or moves the hand past the grain and returns
// 0. The ring must not be empty.
func (r *residents) visit(now int64, forMemory bool) (evicted int) {
	if r.hand >= len(r.ring) {
		r.hand = 0
	}
	g := r.ring[r.hand]
	if g.is(touched) || !g.evictable(now, forMemory) {
		g.clear(touched)
		r.hand++
		return 0
	}
	r.evictOne(g)
	// The last grain of the ring has taken g's position. Skip that grain, because the hand may have
	// only just cleared its touched flag.
	r.hand++
	return 1
}

// evictOne drops a grain that is evictable.
func (r *residents) evictOne(g *grain) {
	r.shard.grainEvicted(g)
	r.drop(g)
	if ses := g.session(); ses != nil {
		*ses = idempotency.Session{} // free the results, because a invoke.Memo may still refer to the grain
	}
}

// deletedIdleTime is the least time in milliseconds for which a deleted grain stays in memory after its last use.
// Some keys are deleted and created again all the time.
const deletedIdleTime = 2000

// noteDeleted schedules the eviction of a grain that has no record any more.
func (r *residents) noteDeleted(g *grain) {
	if r.deleted == nil {
		r.deleted = make(map[*grain]struct{})
		r.deletedAt.Store(r.shard.now() + deletedIdleTime)
	}
	r.deleted[g] = struct{}{}
	g.set(recordless | touched)
}

// deletedDue returns the time at which evictDeleted should be called, or 0. Any goroutine may call it.
func (r *residents) deletedDue() int64 { return r.deletedAt.Load() }

// evictDeleted evicts the deleted grains that have not been used since its last call. Otherwise they would fill
// the memory budget, however few grains exist. A grain with local values stays until those are closed.
func (r *residents) evictDeleted() {
	now := r.shard.now()
	if now < r.deletedAt.Load() { // the event was posted twice
		return
	}
	for g := range r.deleted {
		switch {
		case g.is(dropped) || !g.is(recordless):
		case g.is(touched|dirty|committing) || r.shard.keepsEmptyGrain(g):
			g.clear(touched)
			continue
		case g.evictable(now, false):
			r.evictOne(g)
		}
		delete(r.deleted, g)
	}
	r.deletedAt.Store(now + deletedIdleTime)
	if len(r.deleted) == 0 {
		r.deleted = nil
		r.deletedAt.Store(0)
	}
}

// drop evicts a grain. The last grain of the ring moves to the evicted grain's index.
func (r *residents) drop(g *grain) {
	r.weight -= g.weight()
	g.kind.grains.Delete(g)
	g.set(dropped)
	r.shard.grainDropped(g)
	last := len(r.ring) - 1
	moved := r.ring[last]
	r.bytes.total -= g.charged.bytes()
	r.ring[g.ringIndex], moved.ringIndex = moved, g.ringIndex
	r.ring[last] = nil
	r.ring = r.ring[:last]
}

// encode adds a grain's state to the commit. The header, which may be nil, comes first. A marked state
// then begins with kind.EntriesMark.
func (r *residents) encode(f *commit.Buffer, g *grain, header *record.StateHeader, marked bool) (err error) {
	large := g.large()
	if large != nil {
		large.Split(fragmentWriter{r.shard, f})
	}
	start := len(f.Arena)
	f.Arena = record.AppendStateKey(f.Arena, g.kind.kind.Name(), g.key)
	middle := len(f.Arena)
	if header != nil {
		f.Arena = header.Append(f.Arena)
	}
	if marked {
		f.Arena = append(f.Arena, kind.EntriesMark...)
	}
	var encoded []byte
	if large != nil {
		encoded = large.AppendHead(f.Arena)
	} else {
		encoded, err = g.state.Append(f.Arena)
	}
	if err != nil {
		f.Arena = f.Arena[:start]
		return err
	}
	r.shard.meter.counts.AddState(g.kind.firstSize, len(encoded)-len(f.Arena))
	f.Arena = encoded
	f.Add(start, middle, middle == len(f.Arena))
	g.clear(recordless)
	if middle == len(f.Arena) {
		r.noteDeleted(g)
	}
	return nil
}

// loadList holds the grains and the kept results that one load reads.
type loadList struct {
	wanted    []wanted
	lookups   []lookup
	room      int            // the size of the states beyond which the loader postpones grains
	lookupErr error          // set by the loader
	markers   *indexing.Load // usually nil
	blocks    *blocks.Load   // usually nil
}

// want queues the read of a grain.
func (r *residents) want(g *grain, guards, mail bool) {
	if guards {
		g.extras().loadGuards = true
	}
	if mail {
		g.extras().loadInbox = true
	}
	l := r.nextLoad()
	r.load.requested++
	l.wanted = append(l.wanted, wanted{
		grain: g, lacksState: g.is(loading), guards: guards, inbox: mail,
		mayHavePendingPurge: g.kind.userCode && r.shard.rt.Repeats.Possible(),
	})
}

// wantResult queues the read of a kept result.
func (r *residents) wantResult(result lookup) {
	l := r.nextLoad()
	l.lookups = append(l.lookups, result)
}

// nextLoad returns the list for the next load.
func (r *residents) nextLoad() *loadList {
	if r.load.next == nil {
		if r.load.next, _ = r.shard.rt.pools.loads.Get().(*loadList); r.load.next == nil {
			r.load.next = new(loadList)
		}
	}
	return r.load.next
}

// needsLoad reports whether the grain, or one of the given tables, must be loaded before a turn
// can run. It queues the read if necessary.
func (r *residents) needsLoad(g *grain, guards, mail bool) bool {
	guards, mail = g.lacks(guards, mail)
	if !guards && !mail {
		return g.is(loading) || g.flags&(purgePending|held) == purgePending // a hold must end before the purge
	}
	x := g.extras()
	guards, mail = guards && !x.loadGuards, mail && !x.loadInbox
	if guards || mail {
		r.want(g, guards, mail)
	}
	return true
}

// undecodable returns the error for a grain whose record cannot be decoded. Retrying does not help
// until the record is repaired. If the kind returned a failure of its own, that failure is passed
// on with the grain's name added.
func undecodable(g *grain, err error) error {
	if e, ok := err.(*failure.Error); ok {
		return failure.New(e.Reason, "%s/%s %s", g.kind.kind.Name(), g.key, e.Message).After(e.RetryAfter)
	}
	return failure.Wrap(err, failure.Internal, "cannot decode a record of this grain; nothing was done")
}

// shardReader reads the records of one shard. Its methods block, and so must not run in a turn.
type shardReader struct {
	store storage.Store
	shard uint32
	log   *slog.Logger
}

// reader returns the reader of the shard's records. Any goroutine may call it.
func (s *shard) reader() shardReader {
	return shardReader{store: s.rt.store, shard: s.id, log: s.rt.log}
}

// scanRecords is Store.Scan with readTimeout.
func (r shardReader) scanRecords(ctx context.Context, from, to []byte, yield func(key, value []byte) bool) error {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	return r.store.Scan(ctx, r.shard, from, to, yield)
}

// resumeLoaded resumes the calls that waited for the grain to be loaded.
func (r *residents) resumeLoaded(g *grain) {
	x := g.extra
	if x == nil {
		return
	}
	x.loadWaiters.pin(g)
	x.loadWaiters.resume()
	g.tidy()
}

// failLoad fails the calls that waited for a grain that could not be loaded. The next call tries to
// load the grain again.
func (r *residents) failLoad(g *grain, err error) {
	s := r.shard
	attrs := []any{slog.String("kind", g.kind.kind.Name()), slog.Any("shard", s.id), slog.Any("err", err), slog.Any("cause", errors.Unwrap(err))}
	switch {
	case reported(err):
	case !errors.Is(err, failure.StateTooNew):
		s.rt.log.Error("cannot load grain", attrs...)
	case !slices.Contains(r.behind, g.kind): // log only once, because callers retry until the node is upgraded
		r.behind = append(r.behind, g.kind)
		s.rt.log.Warn("grains were stored by a newer version of their kind; this node cannot serve them until it is upgraded", attrs...)
	}
	var waiting waitQueue
	if g.extra != nil {
		g.extra.loadGuards, g.extra.loadInbox = false, false
		g.extra.loadWaiters.handOver(&s.waiting, &waiting)
	}
	if g.is(loading) {
		r.drop(g)
	}
	s.loadFailed(g, &waiting, err)
	waiting.fail(err)
}

// residentBytes estimates the memory of a shard's resident grains. A grain is measured when it is
// loaded and when it is committed, so measuring adds no cost to a turn. The limit on a commit
// bounds a grain's growth between two measurements.
type residentBytes struct {
	total     int64
	published int64 // the part of total that has been added to the node's budget
	// lapped is the sweeper's tick at which the clock hand last started a new lap in order to free
	// memory.
	lapped uint64
}

const (
	// grainBytes is the memory that a grain occupies, not counting its key and its state; see
	// residents_long_test.go.
	grainBytes = 150
	// collectionsBytes is the memory of the heads of a few collections. The cache counts the
	// collections' entries.
	collectionsBytes = 600
)

// measure accounts for a change in the memory of a grain.
func (r *residents) measure(g *grain) {
	if g.is(dropped) {
		return
	}
	was := g.charged
	g.charged = shorten(g.bytes())
	r.bytes.total += g.charged.bytes() - was.bytes()
}

// shortSize is a number of bytes in a floating-point form that fits into the padding of a grain.
// It is exact below 2 KiB, and is at most 0.1 % too low above that.
type shortSize uint16

const shortSizeDigits = 11 // the remaining bits hold the exponent

func shorten(bytes int) shortSize {
	exponent := max(bits.Len(uint(bytes))-shortSizeDigits, 0)
	return shortSize(exponent<<shortSizeDigits | bytes>>exponent)
}

func (s shortSize) bytes() int64 { return int64(s&(1<<shortSizeDigits-1)) << (s >> shortSizeDigits) }

// publishBytes reports the shard's total to the node's budget, if that total has changed by at
// least granule bytes.
func (r *residents) publishBytes(granule int64) {
	s, b := r.shard, &r.bytes
	if change := b.total - b.published; change != 0 && max(change, -change) >= granule {
		s.rt.budget.Use(change)
		b.published = b.total
	}
	publishCount(&s.counts.bytes, b.total)
}

// trimBytes evicts grains if the node is short of memory and the shard has more than its share.
//
// A single large grain can exceed that share. Unless the budget is exhausted, the clock hand starts
// only one lap per tick of the sweeper. Without this limit, a large grain in constant use would be
// evicted and loaded again continually.
func (r *residents) trimBytes() (evicted int) {
	s, b := r.shard, &r.bytes
	r.publishBytes(s.rt.budget.Granule())
	excess, urgent := s.rt.budget.Excess(b.total)
	if excess <= 0 {
		return 0
	}
	target, tick := b.total-excess, s.rt.sweeper.ticks.Load()
	for n := min(64+2*int(excess/grainBytes), 2*len(r.ring)); n > 0 && b.total > target && len(r.ring) > 0; n-- {
		if r.hand >= len(r.ring) {
			if b.lapped == tick && !urgent {
				break
			}
			b.lapped = tick
		}
		evicted += r.visit(s.now(), true)
	}
	r.publishBytes(0)
	return evicted
}

// overBudget reports whether the shard should evict grains. Any goroutine may call it.
func (s *shard) overBudget() bool {
	excess, _ := s.rt.budget.Excess(s.counts.bytes.Load())
	return excess > 0 || s.counts.resident.Load() > int64(s.rt.budget.GrainsPerShard())
}
