package query

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"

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
	// markers has those of some kinds that were known before the snapshot. Later ones may describe an index that is
	// incomplete in the snapshot.
	markers map[string]*markerSet
	// pinned is set for a [Moment] that has no snapshot between its queries; see storage.Pinner.
	pinned bool

	mu sync.Mutex
	// long is set if the reads may take long, and counted if they have a place in totalLimiter.snapshots for that.
	long, counted bool
}

type isolationKey struct{}

// isolationOf returns nil outside of Scanner.isolate.
func isolationOf(ctx context.Context) *isolation {
	of, _ := ctx.Value(isolationKey{}).(*isolation)
	return of
}

var errLongRead = errors.New("query: the read must wait for other long ones")

// isolate runs reads of some kinds on one snapshot, if the store has snapshots. If read returns errLongRead, isolate waits
// without a snapshot, and calls it again. A nested call only calls read.
func (s *Scanner) isolate(ctx context.Context, read func(context.Context) error, kinds ...string) error {
	if outer := isolationOf(ctx); outer != nil && !outer.pinned {
		return read(ctx)
	}
	if err := s.isolateOnce(ctx, false, read, kinds...); !errors.Is(err, errLongRead) {
		return err
	}
	return s.isolateOnce(ctx, true, read, kinds...)
}

// isolateOnce takes one snapshot. If long is set, it first waits for a place among the long reads.
func (s *Scanner) isolateOnce(ctx context.Context, long bool, read func(context.Context) error, kinds ...string) error {
	if long {
		select {
		case s.limiter().snapshots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	own := &isolation{long: long, counted: long}
	defer func() {
		if own.counted {
			<-s.limiter().snapshots
		}
	}()
	if outer := isolationOf(ctx); outer != nil {
		own.markers = outer.markers
	} else {
		own.markers = s.knownMarkers(kinds...)
	}
	return s.takeSnapshot(context.WithValue(ctx, isolationKey{}, own), read)
}

// pin calls use with a context in which all calls of isolate show one moment, if the store has snapshots.
func (s *Scanner) pin(ctx context.Context, name string, use func(context.Context)) error {
	known := s.knownMarkers(name)
	return storage.Pin(ctx, s.Records, func(ctx context.Context) error {
		// A snapshot that is not pinned holds only memory, so it need not take turns with other long reads.
		own := &isolation{markers: known, pinned: !isolated(ctx), long: true}
		use(context.WithValue(ctx, isolationKey{}, own))
		return nil
	})
}

func (s *Scanner) knownMarkers(kinds ...string) map[string]*markerSet {
	known := make(map[string]*markerSet)
	for _, name := range kinds {
		known[name] = s.memoOf(name).lastMarkers()
	}
	return known
}

// keepSnapshot lets a long read go on, or fails with errLongRead.
func (s *Scanner) keepSnapshot(ctx context.Context) error {
	if !isolated(ctx) {
		return nil
	}
	own := isolationOf(ctx)
	own.mu.Lock()
	defer own.mu.Unlock()
	if own.long {
		return nil
	}
	select {
	case s.limiter().snapshots <- struct{}{}:
		own.long, own.counted = true, true
		return nil
	default:
		return errLongRead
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
		hold, err := record.HoldOf(h.record)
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
				h.record = record.EndHold(h.record, h.hold.GetEffects())
			}
		}
	}
	return nil
}
