package query

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/storage"
)

// A sample has about sampleGrains grains, from both ends of each shard, and at most sampleBytes of states.
const (
	sampleGrains = 2048
	sampleBytes  = 16 << 20
)

// ChangedIndexes runs the index functions on a sample of a kind's grains. It returns the names of the complete
// indexes that have other entries for one of them. The caller must have those indexes built again.
func (s *Scanner) ChangedIndexes(ctx context.Context, k kind.Indexer) (names []string, err error) {
	marked, err := s.readMarkers(ctx, k.Name(), s.allShards())
	if err != nil {
		return nil, err
	}
	complete := make([][]string, s.Shards)
	for _, shard := range s.allShards() {
		for _, index := range k.Indexes() {
			if index.Name != kind.Changes && marked.built(shard, index) != 0 && marked[shard].GetPass() == nil {
				complete[shard] = append(complete[shard], index.Name)
			}
		}
	}
	hits, err := s.readSample(ctx, k.Name(), complete)
	if err != nil {
		return nil, err
	}
	var changed sync.Map // the goroutine of eachState may outlive this call
	err = s.eachState(ctx, k.Name(), hits, func(h *hit) error {
		l, ok := listingOf(k, h, complete[h.shard])
		for _, name := range complete[h.shard] {
			if ok && !slices.Contains(l.Failed, name) && entriesDiffer(l.Entries, h.header.Entries, name) {
				changed.Store(name, true)
			}
		}
		return nil
	})
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if err != nil { // another try would hang too
		s.Log.ErrorContext(ctx, "cannot compare all of a sample of grains with their indexes", slog.String("kind", k.Name()), slog.Any("err", err))
	}
	for _, index := range k.Indexes() {
		if _, ok := changed.Load(index.Name); ok {
			names = append(names, index.Name)
			s.memoOf(k.Name()).rebuilds.Store(true)
		}
	}
	return names, nil
}

// Misindexed runs the index functions on the records of some states, which have the keys of their grains. It returns the key
// of a grain that has other entries, or "". Like the sample, it skips the states and functions that fail. While a function
// of an earlier call hangs, it skips all states of the kind, because each call could leave another goroutine behind.
// compared is false after a hang, or if ctx has ended.
func (s *Scanner) Misindexed(ctx context.Context, k kind.Indexer, states []storage.Record) (key string, compared bool) {
	running := &s.memoOf(k.Name()).verifying
	if running.Load() > 0 {
		return "", false
	}
	var hits []*hit
	for _, stored := range states {
		hits = appendPossibleStates(hits, string(stored.Key), stored.Value)
	}
	var found atomic.Pointer[hit] // the goroutine of eachState may outlive this call
	err := s.eachState(ctx, k.Name(), hits, func(h *hit) error {
		running.Add(1)
		defer running.Add(-1)
		if isMisindexed(k, h) {
			found.Store(h)
		}
		return nil
	})
	if err != nil && ctx.Err() == nil {
		s.Log.ErrorContext(ctx, "cannot compare some grains with their indexes", slog.String("kind", k.Name()), slog.Any("err", err))
	}
	if h := found.Load(); h != nil {
		key = h.key
	}
	return key, err == nil && ctx.Err() == nil
}

// isMisindexed compares the entries of a hit that has its whole record.
func isMisindexed(k kind.Indexer, h *hit) bool {
	header, rest, err := record.CutHeader(h.state)
	state, _ := kind.CutMark(rest)
	if err != nil || len(state) == 0 {
		return false
	}
	l, ok := listingOf(k, &hit{key: h.key, state: state}, nil)
	if !ok || bytes.Equal(l.Entries, header.Entries) {
		return false
	}
	return slices.ContainsFunc(k.Indexes(), func(index kind.Index) bool {
		differs := entriesDiffer(l.Entries, header.Entries, index.Name) || entriesDiffer(l.Entries, header.Entries, kind.EqualPrefix+index.Name)
		return differs && !slices.Contains(l.Failed, index.Name)
	})
}

// readSample reads some grains that are not held from the shards that have complete indexes.
func (s *Scanner) readSample(ctx context.Context, name string, complete [][]string) (hits []*hit, err error) {
	prefix, limit := record.AppendStateKey(nil, name, ""), max(1, sampleGrains/2/s.Shards)
	var probes []storage.Probe
	for shard, indexes := range complete {
		if len(indexes) > 0 {
			forward := storage.Probe{Shard: uint32(shard), From: prefix, To: record.PrefixEnd(prefix), Limit: limit, Values: true}
			backward := forward
			backward.Backward = true
			probes = append(probes, forward, backward)
		}
	}
	if len(probes) == 0 {
		return nil, nil
	}
	var mu sync.Mutex // guards hits, seen and size
	seen, size := make(map[string]bool), 0
	err = s.survey(ctx, probes, func(i int, key, value []byte) {
		mu.Lock()
		defer mu.Unlock()
		if size > sampleBytes || seen[string(key)] {
			return
		}
		seen[string(key)] = true
		size += len(value)
		header, rest, err := record.CutHeader(bytes.Clone(value))
		if err == nil && header.Hold == nil {
			state, _ := kind.CutMark(rest)
			hits = append(hits, &hit{shard: probes[i].Shard, key: string(key[len(prefix):]), header: header, state: state})
		}
	})
	return hits, err
}

// listingOf computes the entries of a grain in some indexes, so that the function of a new one cannot hang a comparison.
// It returns false if the program cannot read the state, which the grain's calls report.
func listingOf(k kind.Indexer, h *hit, indexes []string) (kind.Listing, bool) {
	state := k.New()
	indexed, ok := state.(kind.Indexed)
	if !ok || record.DecodeState(state, h.state) != nil {
		return kind.Listing{}, false
	}
	listing, err := indexed.List(kind.TurnAt(h.key, 0), nil, indexes)
	return listing, err == nil || listing.Partial
}

func entriesDiffer(a, b kind.IndexEntries, index string) bool {
	return lacksEntry(a, b, index) || lacksEntry(b, a, index)
}

// lacksEntry reports whether a list lacks an entry of the named index that another list has.
func lacksEntry(list, other kind.IndexEntries, index string) bool {
	prefix := kind.AppendIndexName(nil, index)
	return slices.ContainsFunc(slices.Collect(other.All()), func(entry []byte) bool {
		return bytes.HasPrefix(entry, prefix) && !list.Has(entry)
	})
}
