package query

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// A snapshot of the store has whole joints. It may have only a part of a transaction that uses holds, but then it also
// has the rest in those holds: a decision is stored after all of its holds, and is removed after all of them have ended.
// So a hold in a snapshot has committed exactly if the same snapshot has its decision, and a query need not wait.

// isolate runs the reads of a page or a total on one snapshot, if the store has snapshots.
func (s *Scanner) isolate(ctx context.Context, name string, read func(context.Context) error) error {
	ctx = context.WithValue(ctx, markersKey{}, s.memoOf(name).lastMarkers())
	return storage.Isolate(ctx, s.Records, read)
}

// markersKey is the context key of the markers that were known before a snapshot. Later ones may describe an index that
// is incomplete in the snapshot.
type markersKey struct{}

func isolated(ctx context.Context) bool { return storage.SnapshotOf(ctx) != nil }

// decideHolds gives each held hit the record that follows from the decisions in the snapshot.
func (s *Scanner) decideHolds(ctx context.Context, name string, hits []*hit) error {
	homes := make(map[uint32][]*storev1.Decision)
	for _, h := range hits {
		hold, err := record.HoldOf(h.state)
		if err != nil {
			return unreadableState(name, h.key, err)
		}
		if hold == nil {
			continue
		}
		home := keyspace.Shard(hold.GetAttempt().GetHome(), uint32(s.Shards))
		if _, read := homes[home]; !read {
			stored, err := s.readRecord(ctx, home, []byte{record.TableDecisions})
			if err != nil {
				return err
			}
			if homes[home], err = record.DecodeDecisions(stored); err != nil {
				return err
			}
		}
		named := record.HoldName(name, h.key, hold)
		commits := func(d *storev1.Decision) bool { return record.Commits(d, hold.GetAttempt().GetNumber(), named) }
		if slices.ContainsFunc(homes[home], commits) {
			h.state = record.EndHold(h.state, hold.GetEffects())
		}
	}
	return nil
}
