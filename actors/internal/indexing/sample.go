package indexing

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/problem"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// A marker cannot describe the function of an index. So each process compares its functions with the entries
// of a sample of grains, before it answers a query. If they differ, every shard that the process serves
// builds the index again, even after a move, because a node with the other function may have had it.

// sample is the state of that comparison for one kind. Any goroutine may use it.
type sample struct {
	// started is set once a shard has started the comparison in the background.
	started atomic.Bool
	// busy has a capacity of one, and is full during the comparison.
	busy chan struct{}
	// changed names the indexes that differ. It is nil until the comparison has succeeded.
	changed atomic.Pointer[[]string]
	// recorded is set once the stored markers of this node's shards reflect changed.
	recorded atomic.Bool
}

// startSample starts the comparison when the first shard finds a complete index.
func (p *Passes) startSample(m *marker) {
	complete := slices.ContainsFunc(m.GetIndexes(), func(index *storev1.MarkedIndex) bool {
		return isDeclared(index.GetName()) && index.GetBuilt() != 0
	})
	if !complete || len(m.kind.Indexes()) == 0 || m.sample.started.Swap(true) {
		return
	}
	p.goUntilSuccess(func(ctx context.Context) error {
		_, err := p.node.compare(ctx, m.indexer) // a query would report the error
		return err
	})
}

// goUntilSuccess calls a function in the background, and again after each error.
func (p *Passes) goUntilSuccess(attempt func(context.Context) error) {
	p.shard.Go(func(ctx context.Context) {
		retry := time.NewTicker(firstRetry)
		defer retry.Stop()
		for attempt(ctx) != nil {
			select {
			case <-retry.C:
			case <-ctx.Done():
				return
			}
		}
	})
}

// compare returns the indexes of a kind whose functions have changed.
func (n *Node) compare(ctx context.Context, k *indexer) ([]string, error) {
	select {
	case k.sample.busy <- struct{}{}:
		defer func() { <-k.sample.busy }()
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if changed := k.sample.changed.Load(); changed != nil {
		return *changed, nil
	}
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	changed, err := n.cfg.ChangedIndexes(ctx, k.kind)
	if err != nil {
		return nil, err
	}
	k.sample.changed.Store(&changed)
	if len(changed) == 0 {
		return nil, nil
	}
	n.cfg.Log.WarnContext(ctx, "the function of an index has changed, but its name has not; building the index again",
		slog.String("kind", k.kind.Name()), slog.String("index", strings.Join(changed, ", ")),
		problem.IndexChanged.Lasting())
	n.advanceAll()
	return changed, nil
}

// advanceAll lets all shards act on the result of a comparison.
func (n *Node) advanceAll() {
	for i := range n.shards {
		p := n.shards[i].Load()
		p.shard.Post(p.advance) // a later activation sees the result when it has read its markers
	}
}

// AwaitRebuilds returns once the stored markers of this node's shards agree with the functions of a kind. If
// a function has changed, it calls commit, which commits the shards for which [Passes.RebuildPending] is true
// and returns how many remain. AwaitRebuilds fails with INDEX_NOT_READY if any do.
func (n *Node) AwaitRebuilds(ctx context.Context, k kind.Indexer, commit func(context.Context) (int, error)) error {
	of := n.indexers[slices.IndexFunc(n.indexers, func(other *indexer) bool { return other.kind.Name() == k.Name() })]
	if k.StateVersion() > 1 && !of.upgrade.started.Load() { // this node may have no shard of the earlier version
		p := n.shards[0].Load()
		p.shard.Post(func() { p.compareVersions(of) })
	}
	if of.sample.recorded.Load() {
		return nil
	}
	changed, err := n.compare(ctx, of)
	if err != nil {
		return err
	}
	if len(changed) > 0 {
		pending, err := commit(ctx)
		if err != nil {
			return err
		}
		if pending > 0 {
			return failure.New(failure.IndexNotReady,
				"the function of an index of %s has changed, and %d shards have not started to build it again",
				k.Name(), pending).After(firstRetry)
		}
	}
	of.sample.recorded.Store(true)
	return nil
}

// RebuildPending reports whether the start of a rebuild is not durable yet, in this turn or a later one. If so,
// it asks for a commit.
func (p *Passes) RebuildPending(report func(pending bool)) {
	p.withMarkers(func() {
		pending := slices.ContainsFunc(p.markers, func(m *marker) bool {
			return m.rebuild == rebuildDue || m.rebuild == rebuildCommitting
		})
		if pending && p.shard.Serving() {
			p.shard.ForceCommit()
		}
		report(pending)
	})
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
func (m *marker) rebuildChanged() {
	changed := m.sample.changed.Load()
	if m.rebuild != rebuildNone || changed == nil || len(*changed) == 0 {
		return
	}
	m.rebuild = rebuildDue
	for _, index := range m.GetIndexes() {
		if slices.Contains(*changed, index.GetName()) {
			index.Built = 0
			index.UpgradedFrom, index.SameAs = 0, 0
		}
	}
	m.restart(true, m.GetPass().GetMigratesTo())
}
