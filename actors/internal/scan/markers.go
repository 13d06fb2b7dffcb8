package scan

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Progress sums up the markers of one kind.
type Progress struct {
	// Shards is the number of shards. Unfinished counts those whose pass has not finished, and Migrating
	// those of them that migrate.
	Shards, Unfinished, Migrating int
	// Visited is the number of grains that the unfinished passes have visited.
	Visited uint64
	// Incomplete describes the progress of each declared index that is not complete in every shard.
	Incomplete map[string]string
	// FailedKey is a grain whose visit fails, or empty, and Failure is the error.
	FailedKey, Failure string
}

// Progress reads the markers of a kind.
func (s *Scanner) Progress(ctx context.Context, k kind.Indexer) (*Progress, error) {
	markers, err := s.readMarkers(ctx, k.Name(), s.allShards())
	if err != nil {
		return nil, err
	}
	p := &Progress{Shards: s.Shards, Incomplete: make(map[string]string)}
	for _, index := range k.Indexes() {
		if _, e := markers.check(k.Name(), index, s.allShards()); e != nil {
			p.Incomplete[index.Name] = e.Message
		}
	}
	for _, m := range markers {
		pass := m.GetPass()
		if pass == nil {
			continue
		}
		p.Unfinished++
		p.Visited += pass.GetVisited()
		if pass.GetMigratesTo() != "" {
			p.Migrating++
		}
		if pass.GetFailedKey() != "" {
			p.FailedKey, p.Failure = pass.GetFailedKey(), pass.GetFailure()
		}
	}
	return p, nil
}

// markers holds the marker of one kind in each shard. An element is nil if the shard has no marker.
type markers []*storev1.Marker

// readMarkers reads the markers of a kind in some shards.
func (s *Scanner) readMarkers(ctx context.Context, name string, shards []uint32) (markers, error) {
	read := make(markers, s.Shards)
	return read, s.readGroup(ctx, name, nil, shards, read)
}

// complete reports whether an index is complete in the given shards.
func (ms markers) complete(index kind.Index, shards []uint32) bool {
	return !slices.ContainsFunc(shards, func(shard uint32) bool { return ms.built(shard, index) == 0 })
}

// built returns the number at which an index was completed in a shard, or 0 if it is not complete. An
// index of another version of the state type does not count, because an upgrade may change the values.
func (ms markers) built(shard uint32, index kind.Index) uint64 {
	for _, marked := range ms[shard].GetIndexes() {
		if record.Marks(marked, index) {
			return marked.GetBuilt()
		}
	}
	return 0
}

// readyRetryAfter is the RetryAfter of INDEX_NOT_READY.
const readyRetryAfter = time.Second

// check returns INDEX_NOT_READY unless an index is complete in the given shards. It also reports whether
// the cause is a grain that cannot be indexed, so that waiting does not help.
func (ms markers) check(name string, index kind.Index, shards []uint32) (stuck bool, _ *failure.Error) {
	unbuilt, undeclared, visited := 0, 0, uint64(0)
	for _, shard := range shards {
		if ms.built(shard, index) != 0 {
			continue
		}
		pass := ms[shard].GetPass()
		if pass.GetFailedKey() != "" {
			return true, failure.New(failure.IndexNotReady, "the index %s of %s is incomplete, because %s/%s cannot be indexed: %s; correct the program or the grain",
				index.Name, name, name, pass.GetFailedKey(), pass.GetFailure()).After(readyRetryAfter)
		}
		unbuilt++
		visited += pass.GetVisited()
		if pass == nil {
			undeclared++
		}
	}
	switch {
	case unbuilt == 0:
		return false, nil
	case undeclared > 0:
		return false, failure.New(failure.IndexNotReady, "%d of %d shards have not started to build the index %s of %s; they start within seconds if every node runs a program that declares it, with the same version of the state, or with an Upgrade that has KeepsIndexes",
			undeclared, len(shards), index.Name, name).After(readyRetryAfter)
	default:
		return false, failure.New(failure.IndexNotReady, "the index %s of %s is being built: %d of %d shards are complete, and the others have indexed %d grains",
			index.Name, name, len(shards)-unbuilt, len(shards), visited).After(readyRetryAfter)
	}
}
