package actors

import (
	"context"
	"errors"
	"log/slog"

	"github.com/quern-io/quern/actors/internal/blocks"
	"github.com/quern-io/quern/actors/internal/passes"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// loadQueue batches the reads of a shard. Only one read is in progress at a time, and all grains
// that are requested in the meantime go into the next read.
type loadQueue struct {
	next       *loadList // nil if nothing has been requested
	inProgress bool
}

// loadList holds the grains and the kept results that one load reads.
type loadList struct {
	wanted    []wanted
	lookups   []lookup
	lookupErr error        // set by the loader
	markers   *passes.Load // usually nil
	blocks    *blocks.Load // usually nil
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
	l.wanted = append(l.wanted, wanted{grain: g, guards: guards, inbox: mail, mayBeDoomed: g.kind.detaches && r.shard.rt.Repeats.Possible()})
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
		return g.is(loading) || g.flags&(doomed|held) == doomed // a hold must end before the purge
	}
	x := g.extras()
	guards, mail = guards && !x.loadGuards, mail && !x.loadInbox
	if guards || mail {
		r.want(g, guards, mail)
	}
	return true
}

// startLoad passes the wanted grains to the loader, unless a load is in progress or would miss
// messages.
func (r *residents) startLoad() {
	if r.load.inProgress || r.load.next == nil || r.shard.mail.delaysLoads() {
		return
	}
	s, l := r.shard, r.load.next
	r.load = loadQueue{inProgress: true}
	s.loadBegins(l)
	s.activation.readStore(func(ctx context.Context) func() {
		s.reader().readLoad(ctx, l)
		return func() {
			r.loaded(l.wanted)
			s.loadEnded(l)
			clear(l.wanted)
			clear(l.lookups)
			l.wanted, l.lookups = l.wanted[:0], l.lookups[:0]
			s.rt.pools.loads.Put(l)
		}
	})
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

// loaded installs the records that were read, and resumes the calls that waited for those records.
func (r *residents) loaded(items []wanted) {
	r.load.inProgress = false
	for i := range items {
		w := &items[i]
		if w.grain.is(dropped) {
			continue
		}
		if err := r.shard.installGrain(w); err != nil {
			r.failLoad(w.grain, err)
			continue
		}
		r.measure(w.grain)
		r.resumeLoaded(w.grain)
	}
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
	case !g.kind.behind: // log only once, because callers retry until the node is upgraded
		g.kind.behind = true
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
