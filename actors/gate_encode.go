package actors

import (
	"log/slog"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// pendingCommit is the commit of one shard, from startCommit to onVerdict. A shard has at most one
// commit in flight. The committer owns the pendingCommit from committer.enqueue until the verdict
// is posted. At all other times, the pendingCommit belongs to the shard's turn.
type pendingCommit struct {
	activation *activation
	batch      storage.Batch
	arena      []byte // backing storage for the records' keys and values
	verdict    storage.Verdict
	complete   func() // the event that delivers the verdict to the shard
}

// add appends a record whose key and value are the last bytes of the arena.
func (f *pendingCommit) add(keyStart, valueStart int, remove bool) {
	end := len(f.arena)
	f.batch.Records = append(f.batch.Records, storage.Record{
		Key: f.arena[keyStart:valueStart:valueStart], Value: f.arena[valueStart:end:end], Delete: remove,
	})
}

// newCommit returns an empty commit for the current activation.
func (gt *gate) newCommit() *pendingCommit {
	s := gt.shard
	f := gt.commit
	if f == nil || cap(f.arena) > keptArena || cap(f.batch.Records) > keptRecords {
		f = &pendingCommit{activation: s.activation}
		f.complete = func() { s.onVerdict(f.verdict) }
		gt.commit = f
	}
	clear(f.batch.Records) // the records may refer to buffers other than the arena
	f.batch = storage.Batch{Shard: s.id, Epoch: s.ownership.epoch(), Time: s.now(), Records: f.batch.Records[:0]}
	f.arena = f.arena[:0]
	return f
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
}
