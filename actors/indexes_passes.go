package actors

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/actors/internal/passes"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// This file connects the runtime to package passes.

func (r *Runtime) newPasses(shards int) *passes.Node {
	return passes.NewNode(passes.Config{
		Kinds: &r.catalog, Shards: shards, Log: r.log,
		MayStore:       func() bool { return r.cfg.UseFeature(featureIndexes) == nil },
		Calls:          r.activity.Samples,
		ChangedIndexes: r.ChangedIndexes,
	})
}

// passHost implements passes.Shard.
type passHost struct{ shardHost }

func (h passHost) Visit(kindIndex int, key string, command *kind.Visit, reply *quernv1.GrainReply, done op.Completer) bool {
	method := "a visit to a grain of " + h.owner.rt.kinds[kindIndex].kind.Name()
	visit := Operation{Key: key, Method: method, Command: command, Reply: reply}
	if h.crashes.LostAgain() {
		visit.Info = visit.Info.AsResent()
	}
	h.owner.queueOperation(kindIndex, &visit, done)
	return h.residents.lookup(kindIndex, key) != nil
}

func (h passHost) Evict(kindIndex int, key string) {
	if g := h.residents.lookup(kindIndex, key); g != nil && g.evictable(h.Now(), true) {
		h.residents.drop(g)
	}
}

func (h passHost) NextChange(above uint64) uint64 {
	h.owner.numbers.skipChanges(above)
	return h.owner.numbers.nextChange()
}

// start is called when the shard begins to serve. A pass must start even if no grain is called.
func (ix *indexes) start() {
	s := ix.shard
	if s.passes.NeedsLoad() {
		s.residents.nextLoad()
		s.needsFlush = true
	}
}

// retry repeats whatever has failed or had to wait.
func (ix *indexes) retry() {
	ix.start()
	ix.shard.passes.Retry()
}

// StuckPass describes one of this node's grains at which a pass keeps failing. It returns "" if there is none.
func (r *Runtime) StuckPass() string { return r.passes.Stuck() }

// Migrate starts to rewrite the states and entries of a kind that have earlier versions, in the shards
// that this node serves. It also recomputes the index entries of every grain, in case an earlier release has
// written without them. It returns the shards in which the migration has been requested; the request is
// durable with their next commit. A migration that is in progress continues. [Runtime.Passes] reports
// the progress.
func (r *Runtime) Migrate(ctx context.Context, name string) (shards []uint32, err error) {
	k, err := r.catalog.Indexer(name)
	if err != nil {
		return nil, err
	}
	shards, err = r.askPasses(ctx, func(p *passes.Passes, report func(bool)) { p.Migrate(k, report) })
	if err != nil {
		return nil, err
	}
	return shards, r.AwaitCommits(ctx)
}

// AwaitRebuilds implements inspect.Node.
func (n inspectedNode) AwaitRebuilds(ctx context.Context, k kind.Indexer) error {
	return n.passes.AwaitRebuilds(ctx, k, func(ctx context.Context) (int, error) {
		pending, err := n.askPasses(ctx, (*passes.Passes).RebuildPending)
		if err != nil || len(pending) == 0 {
			return 0, err
		}
		if err := n.AwaitCommits(ctx); err != nil {
			return 0, err
		}
		pending, err = n.askPasses(ctx, (*passes.Passes).RebuildPending)
		return len(pending), err
	})
}

// askPasses puts a question to the passes of every shard, and returns the shards that have reported true.
func (r *Runtime) askPasses(ctx context.Context, ask func(*passes.Passes, func(bool))) (shards []uint32, _ error) {
	answers := make([]chan bool, len(r.shards))
	for i, s := range r.shards {
		answers[i] = make(chan bool, 1)
		s.box.post(func() { ask(&s.passes, func(yes bool) { answers[i] <- yes }) })
	}
	for i := range answers {
		select {
		case yes := <-answers[i]:
			if yes {
				shards = append(shards, uint32(i))
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-r.life.ctx.Done():
			return nil, errStopping
		}
	}
	return shards, nil
}

// ReadEpochs tells the runtime that it belongs to a standalone node. It must be called before any shard
// is served.
func (r *Runtime) ReadEpochs(ctx context.Context) error {
	if !r.HasIndexes() {
		return nil
	}
	requests := make([]storage.Raise, len(r.shards))
	for i := range requests {
		requests[i].Shard = uint32(i) // the store refuses epoch 0, and reports the shard's epoch
	}
	refused, err := r.store.Raise(ctx, requests)
	if err != nil {
		return fmt.Errorf("actors: cannot read the epochs of the shards: %w", err)
	}
	found := make([]uint64, len(refused))
	for i, row := range refused {
		if row.Err != nil {
			return fmt.Errorf("actors: cannot read the epoch of shard %d: %w", i, row.Err)
		}
		found[i] = row.Epoch
	}
	r.passes.SetFoundEpochs(found)
	return nil
}
