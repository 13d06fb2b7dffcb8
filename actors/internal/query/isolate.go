package query

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/keyspace"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// A snapshot of the store has whole joints. It may have only a part of a transaction that uses holds, but then it also
// has the rest in those holds: a decision is stored after all of its holds, and is removed after all of them have ended.
// So a hold in a snapshot has committed exactly if the same snapshot has its decision, and a query need not wait.

// isolation is the state of a call of Scanner.isolate.
type isolation struct {
	// markers were known before the snapshot. Later ones may describe an index that is incomplete in the snapshot.
	markers markers
	// long is set while the query has a place in Scanner.totalLimiter.snapshots.
	long bool
}

type isolationKey struct{}

// isolationOf returns nil outside of Scanner.isolate.
func isolationOf(ctx context.Context) *isolation {
	of, _ := ctx.Value(isolationKey{}).(*isolation)
	return of
}

var errLongTotal = errors.New("query: the total must wait for other long ones")

// isolate runs the reads of a page or a total on one snapshot, if the store has snapshots. If read returns errLongTotal,
// isolate waits without a snapshot, and calls it again.
func (s *Scanner) isolate(ctx context.Context, name string, read func(context.Context) error) error {
	own := &isolation{markers: s.memoOf(name).lastMarkers()}
	defer func() {
		if own.long {
			<-s.totalLimiter.snapshots
		}
	}()
	ctx = context.WithValue(ctx, isolationKey{}, own)
	if err := storage.Isolate(ctx, s.Records, read); !errors.Is(err, errLongTotal) {
		return err
	}
	select {
	case s.totalLimiter.snapshots <- struct{}{}:
		own.long = true
		return storage.Isolate(ctx, s.Records, read)
	case <-ctx.Done():
		return ctx.Err()
	}
}

// keepSnapshot lets a long total go on, or fails with errLongTotal.
func (s *Scanner) keepSnapshot(ctx context.Context) error {
	own := isolationOf(ctx)
	if !isolated(ctx) || own.long {
		return nil
	}
	select {
	case s.totalLimiter.snapshots <- struct{}{}:
		own.long = true
		return nil
	default:
		return errLongTotal
	}
}

func isolated(ctx context.Context) bool { return storage.SnapshotOf(ctx) != nil }

// decideHolds gives each held hit the record that follows from the decisions in the snapshot.
func (s *Scanner) decideHolds(ctx context.Context, name string, hits []*hit) error {
	type heldHit struct {
		*hit

		hold *storev1.Hold
	}
	byHome := make(map[uint32][]heldHit)
	for _, h := range hits {
		hold, err := record.HoldOf(h.state)
		if err != nil {
			return unreadableState(name, h.key, err)
		}
		if hold != nil {
			home := keyspace.Shard(hold.GetAttempt().GetHome(), uint32(s.Shards))
			byHome[home] = append(byHome[home], heldHit{h, hold})
		}
	}
	homes := slices.Sorted(maps.Keys(byHome))
	stored, err := s.readInShards(ctx, homes, []byte{record.TableDecisions})
	if err != nil {
		return err
	}
	for i, home := range homes {
		decisions, err := record.DecodeDecisions(stored[i])
		if err != nil {
			return err
		}
		for _, h := range byHome[home] {
			named := record.HoldName(name, h.key, h.hold)
			commits := func(d *storev1.Decision) bool { return record.Commits(d, h.hold.GetAttempt().GetNumber(), named) }
			if slices.ContainsFunc(decisions, commits) {
				h.state = record.EndHold(h.state, h.hold.GetEffects())
			}
		}
	}
	return nil
}
