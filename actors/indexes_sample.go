package actors

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/problem"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A marker cannot describe the function of an index. So each process compares its functions with the entries
// of a sample of grains, before it answers a query. If they differ, every shard that the process serves
// builds the index again, even after a move, because a node with the other function may have had it.

// indexSample is the state of that comparison for one kind. Any goroutine may use it.
type indexSample struct {
	// started is set once a shard has started the comparison in the background.
	started atomic.Bool
	// turn has a capacity of one, and is held during the comparison.
	turn chan struct{}
	// changed names the indexes that differ. It is nil until the comparison has succeeded.
	changed atomic.Pointer[[]string]
	// settled is set once the stored markers of this node's shards reflect changed.
	settled atomic.Bool
}

func newIndexSample() *indexSample { return &indexSample{turn: make(chan struct{}, 1)} }

// startSample starts the comparison when the first shard finds a complete index.
func (ix *indexes) startSample(m *marker) {
	r := ix.shard.rt
	complete := slices.ContainsFunc(m.GetIndexes(), func(index *storev1.MarkedIndex) bool {
		return index.GetName() != kind.Changes && index.GetBuilt() != 0
	})
	if !complete || r.kinds[m.kindIndex].sample.started.Swap(true) {
		return
	}
	r.life.background.Go(func() {
		retry := time.NewTicker(indexRetry)
		defer retry.Stop()
		for {
			if _, err := r.compareSample(r.life.ctx, m.kind); err == nil { // a query would report the error
				return
			}
			select {
			case <-retry.C:
			case <-r.life.ctx.Done():
				return
			}
		}
	})
}

// compareSample returns the indexes of a kind whose functions have changed.
func (r *Runtime) compareSample(ctx context.Context, k kind.Indexer) ([]string, error) {
	sm := r.kinds[r.kindOf(k.Name())].sample
	select {
	case sm.turn <- struct{}{}:
		defer func() { <-sm.turn }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if changed := sm.changed.Load(); changed != nil {
		return *changed, nil
	}
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	changed, err := r.ChangedIndexes(ctx, k)
	if err != nil {
		return nil, err
	}
	sm.changed.Store(&changed)
	if len(changed) > 0 {
		r.log.WarnContext(ctx, "the function of an index has changed, but its name has not; building the index again",
			slog.String("kind", k.Name()), slog.String("index", strings.Join(changed, ", ")),
			problem.Lasting("Queries can miss grains while some nodes have the old function. Finish the rollout, and then restart this node, "+
				"which builds the index again after each move until then. To avoid this, give a changed index a new name."))
		for _, s := range r.shards {
			s.box.post(func() { s.indexes.advance() })
		}
	}
	return changed, nil
}

// awaitSample returns once the stored markers of this node's shards agree with the functions of a kind.
func (r *Runtime) awaitSample(ctx context.Context, k kind.Indexer) error {
	sm := r.kinds[r.kindOf(k.Name())].sample
	if sm.settled.Load() {
		return nil
	}
	changed, err := r.compareSample(ctx, k)
	if err == nil && len(changed) > 0 {
		err = r.commitRebuilds(ctx, k)
	}
	if err != nil {
		return err
	}
	sm.settled.Store(true)
	return nil
}

// commitRebuilds returns once the markers that start a rebuild are durable in this node's shards.
func (r *Runtime) commitRebuilds(ctx context.Context, k kind.Indexer) error {
	pending, err := r.pendingRebuilds(ctx)
	if err != nil || pending == 0 {
		return err
	}
	if err := r.commitShards(ctx, r.shards...); err != nil {
		return err
	}
	pending, err = r.pendingRebuilds(ctx)
	if err != nil || pending == 0 {
		return err
	}
	return failure.New(failure.IndexNotReady, "the function of an index of %s has changed, and %d shards have not started to build it again", k.Name(), pending).After(indexRetry)
}

// pendingRebuilds counts the shards in which the start of a rebuild is not durable yet, and makes them commit.
func (r *Runtime) pendingRebuilds(ctx context.Context) (count int, err error) {
	answers := make(chan bool, len(r.shards))
	for _, s := range r.shards {
		s.box.post(func() {
			ix := &s.indexes
			ix.withMarkers(func() {
				pending := slices.ContainsFunc(ix.markers, func(m *marker) bool { return m.rebuild == rebuildDue || m.rebuild == rebuildCommitting })
				if pending && s.ownership.is(serving) {
					s.gate.force()
				}
				answers <- pending
			})
		})
	}
	for range r.shards {
		select {
		case pending := <-answers:
			if pending {
				count++
			}
		case <-ctx.Done():
			return 0, ctx.Err()
		case <-r.life.ctx.Done():
			return 0, errStopping
		}
	}
	return count, nil
}

// rebuildState says how far an activation has stored that it builds the changed indexes of a kind again.
type rebuildState uint8

const (
	rebuildNone rebuildState = iota
	rebuildDue
	rebuildCommitting
	rebuildStored
)

// rebuildChanged starts to build the indexes whose functions have changed, once in each activation.
func (ix *indexes) rebuildChanged(m *marker) {
	changed := ix.shard.rt.kinds[m.kindIndex].sample.changed.Load()
	if m.rebuild != rebuildNone || changed == nil || len(*changed) == 0 {
		return
	}
	m.rebuild = rebuildDue
	for _, index := range m.GetIndexes() {
		if slices.Contains(*changed, index.GetName()) {
			index.Built = 0
		}
	}
	m.restart(true, m.GetPass().GetMigratesTo())
}
