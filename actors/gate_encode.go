package actors

import (
	"log/slog"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// pendingCommit is a buffer into which shards encode their commits. It may already hold the records of
// other shards, so the parts only append to it.
type pendingCommit struct {
	committer *committer    // writes the records
	batch     storage.Batch // only the records are used
	arena     []byte        // backing storage for the records' keys and values
}

// add appends a record whose key and value are the last bytes of the arena.
func (f *pendingCommit) add(keyStart, valueStart int, remove bool) {
	end := len(f.arena)
	f.batch.Records = append(f.batch.Records, storage.Record{
		Key: f.arena[keyStart:valueStart:valueStart], Value: f.arena[valueStart:end:end], Delete: remove,
	})
}

// reset empties the buffer. The store must have finished with the records.
func (f *pendingCommit) reset() {
	if cap(f.arena) > keptArena || cap(f.batch.Records) > keptRecords {
		f.batch.Records, f.arena = nil, nil
	}
	clear(f.batch.Records) // the records may refer to buffers other than the arena
	f.batch.Records, f.arena = f.batch.Records[:0], f.arena[:0]
}

// hasRoom reports whether the buffer can take another small commit, and still be reused.
func (f *pendingCommit) hasRoom() bool {
	return len(f.arena) < keptArena/2 && len(f.batch.Records) < keptRecords/2
}

// ownBuffer returns the shard's own buffer, which is empty. No commit may be in flight.
func (gt *gate) ownBuffer() *pendingCommit {
	gt.buffer.committer = gt.shard.rt.lanes.of(gt.shard.id)
	return &gt.buffer
}

// encode adds the deletions, and all dirty grains except sessions, to the commit.
func (gt *gate) encode(f *pendingCommit) error {
	for _, key := range gt.deletions {
		f.batch.Records = append(f.batch.Records, storage.Record{Key: key, Delete: true})
	}
	gt.deletions = nil
	return gt.encodeDirty(f, false)
}

// encodeDirty adds either the dirty sessions or all other dirty grains to the commit. If a grain
// cannot be encoded, only that grain is rolled back. If allOrNothing is set, encodeDirty fails
// instead.
func (gt *gate) encodeDirty(f *pendingCommit, sessions bool) error {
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
