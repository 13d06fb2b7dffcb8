package actors

import (
	"log/slog"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// encode adds the deletions, and all dirty grains except sessions, to the commit.
func (gt *gate) encode(f *commit.Buffer) error {
	for _, key := range gt.deletions {
		f.Records = append(f.Records, storage.Record{Key: key, Delete: true})
	}
	gt.deletions = nil
	return gt.encodeDirty(f, false)
}

// encodeDirty adds either the dirty sessions or all other dirty grains to the commit. If a grain
// cannot be encoded, only that grain is rolled back. If allOrNothing is set, encodeDirty fails
// instead.
func (gt *gate) encodeDirty(f *commit.Buffer, sessions bool) error {
	s := gt.shard
	for _, g := range gt.dirtyGrains {
		if g.is(dropped) || (g.kind == s.residents.sessions()) != sessions {
			continue
		}
		if err := s.encodeGrain(f, g); err != nil {
			if gt.allOrNothing {
				return err
			}
			gt.failEncode(g, err)
			continue
		}
		if g.kind.sized || g.extra != nil {
			s.residents.measure(g)
		}
		g.flags = g.flags&^dirty | committing
		gt.committingGrains = append(gt.committingGrains, g)
	}
	return nil
}

// failEncode rolls back a grain whose state cannot be encoded, which is a bug in the grain's kind.
// The results of the calls on that grain are removed from their sessions, so that the clients can
// use those numbers again.
func (gt *gate) failEncode(g *grain, err error) {
	s := gt.shard
	s.rt.log.Error("cannot encode state", slog.String("kind", g.kind.kind.Name()),
		slog.Any("shard", s.id), slog.Any("err", err))
	err = failure.Wrap(err, failure.HandlerFailed, "cannot encode the new state; the change was undone")
	s.sessions.takeBack(g, &gt.dirtyCalls, err)
	s.rollbackGrain(g, err)
	s.needsFlush = true
}
