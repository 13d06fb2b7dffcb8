package indexing

import (
	"context"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// An upgrade of the state may change the values of an index, but most do not. Each process of the later version
// compares the stored entries with its own, once. Until then, an index that one of its shards has taken over is not in
// use, and the shard's pass waits, because its visits would remove the differences. If there are none, the programs of
// both versions use the index. The pass runs in either case, for the grains that were written after the comparison.

// upgrade is the state of that comparison for one kind. Any goroutine may use it.
type upgrade struct {
	started atomic.Bool
	// kept is the result of Config.KeptIndexes. It is nil until that has succeeded.
	kept atomic.Pointer[map[kind.Index]uint32]
}

// replacement returns the entry of a marker for a declared index. old is the entry of another version, or nil.
func replacement(old *storev1.MarkedIndex, declared kind.Index) *storev1.MarkedIndex {
	index := &storev1.MarkedIndex{Name: declared.Name, ValueType: string(declared.Type), Version: declared.Version}
	switch {
	case old.GetBuilt() == 0:
	case old.GetVersion() < declared.Version:
		index.UpgradedFrom = old.GetVersion()
	case old.GetSameAs() == declared.Version: // the shard has returned to the earlier program
		index.Built = old.GetBuilt()
	}
	return index
}

func (m *marker) awaitsComparison() bool {
	return slices.ContainsFunc(m.GetIndexes(), func(index *storev1.MarkedIndex) bool { return index.GetUpgradedFrom() != 0 })
}

// resolveUpgrade applies the result of the comparison to a marker that waits for it.
func (p *Passes) resolveUpgrade(m *marker) {
	if !m.awaitsComparison() {
		return
	}
	kept := m.upgrade.kept.Load()
	if kept == nil {
		p.compareVersions(m.indexer)
		return
	}
	for declared, earlier := range *kept {
		if index := record.FindMarked(m.Marker, declared); index.GetUpgradedFrom() == earlier {
			index.SameAs = earlier
			index.Built = p.shard.Next()
		}
	}
	for _, index := range m.GetIndexes() {
		index.UpgradedFrom = 0
	}
	m.unstored = true
}

// compareVersions starts the comparison, unless another shard has.
func (p *Passes) compareVersions(k *indexer) {
	if k.upgrade.started.Swap(true) {
		return
	}
	n := p.node
	p.goUntilSuccess(func(ctx context.Context) error {
		kept, err := n.cfg.KeptIndexes(ctx, k.kind)
		if err != nil {
			n.cfg.Log.WarnContext(ctx, "cannot compare the indexes of two versions; retrying",
				slog.String("kind", k.kind.Name()), slog.Any("err", err))
			return err
		}
		k.upgrade.kept.Store(&kept)
		n.advanceAll()
		return nil
	})
}
