package actors

import (
	"log/slog"

	"github.com/quern-io/quern/actors/internal/entries"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file imports the collections of grains. Package imports keeps the entries that arrive in several requests.

// uploadHost implements imports.Shard.
type uploadHost struct{ shardHost }

func (h uploadHost) Charge(bytes int) {
	h.gate.charge(bytes)
	h.owner.needsFlush = true
}

// admitImport returns a retryable error if an import cannot run yet.
func (cs *collections) admitImport(c *call) error {
	for i := range c.steps {
		st := &c.steps[i]
		if st.Err != nil || st.Imported.Collections == nil {
			continue
		}
		to := kind.Address{Kind: cs.shard.rt.kinds[st.KindIndex].kind.Name(), Key: st.Key}
		if err := cs.uploads.Admit(to, st.Imported); err != nil {
			return err
		}
	}
	return nil
}

// stage stores the entries of one chunk of an upload. It is not called for the last chunk.
func (cs *collections) stage(g *grain, st *Step, in *kind.Import) error {
	err := cs.uploads.Stage(g.storedAddress(), st.Imported, in)
	if err == nil {
		cs.shard.gate.markDirty(g) // so that the reply waits for the commit
	}
	return err
}

// replace runs the last chunk of an import. The function apply imports the state. If apply replaces
// the state, the collections are replaced as well. The time of the export is 0 if it is unknown.
func (cs *collections) replace(g *grain, st *Step, exportedAt int64, apply func() error) error {
	if st.Imported.Collections == nil && g.collections() == nil {
		return apply()
	}
	return cs.uploads.Finish(g.storedAddress(), st.Imported, func(imported *entries.Import) error {
		return cs.replaceWith(imported, g, st, exportedAt, apply)
	})
}

// replaceWith continues replace, once the entries of all earlier chunks are in imported.
func (cs *collections) replaceWith(imported *entries.Import, g *grain, st *Step, exportedAt int64, apply func() error) error {
	r := st.Imported
	in, _ := st.Command.(*kind.Import)
	var err error
	if in.EntriesDiffer, err = imported.Finish(g.collections(), r, in.Entries); err != nil {
		return failure.Wrap(err, failure.InvalidField, "%v", err)
	}
	in.HasEntries = g.collections().HasEntries()
	if err := apply(); err != nil {
		return err
	}
	if in.Outcome == quernv1.KeyOutcome_KEY_OUTCOME_ADDED || in.Outcome == quernv1.KeyOutcome_KEY_OUTCOME_REPLACED {
		if cs.of(g).HasUnsent() {
			cs.shard.rt.log.Warn("an import has replaced a feed with unsent entries; its subscribers get only those in the file",
				slog.String("kind", g.kind.kind.Name()), slog.String("key", g.key))
		}
		if imported.HasFeed() {
			cs.shard.gate.charge(cs.of(g).NoteLost(exportedAt, cs.shard.now()))
		}
		cs.shard.gate.charge(imported.Install(cs.of(g), r, in.Entries))
		cs.shard.gate.markDirty(g)
		cs.shard.grainChanged(g)
	}
	return nil
}
