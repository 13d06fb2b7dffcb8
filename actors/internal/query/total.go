package query

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// totalParts is the number of parts in which a total reads the shards of a store. Other reads can pass between the
// parts.
const totalParts = 16

// tallier is a storage.Reader that adds up the entries where they are stored.
type tallier interface {
	Tally(ctx context.Context, t *Tally, shards []uint32) error
}

// Total counts or adds up the entries that match a request. It uses one processor. The second result is as in Find.
func (s *Scanner) Total(
	ctx context.Context, k kind.Indexer, in *quernv1.KeyServiceTotalRequest,
) (_ *quernv1.KeyServiceTotalResponse, building bool, _ error) {
	t, index, shards, err := s.newTotal(k, in)
	if err != nil {
		return nil, false, err
	}
	cost := Cost{Kind: k.Name(), Index: index.Name, Operation: "total"}
	defer s.measure(time.Now(), &cost)
	if len(shards) > 1 {
		ctx = demandWhole(ctx)
	}
	err = s.isolate(ctx, func(ctx context.Context) (err error) {
		if t.Examined() > 0 { // the total starts again
			t = t.emptyCopy()
		}
		building, err = s.total(ctx, k.Name(), index, shards, t)
		cost.Entries += t.Examined()
		return err
	}, k.Name())
	if err != nil { // an outdated marker may be the cause
		s.memoOf(k.Name()).forgetMarkers()
		return nil, building, err
	}
	if err := checkEqualValues(k, t); err != nil {
		return nil, false, err
	}
	totals, err := t.Totals()
	if err != nil {
		return nil, false, err
	}
	cost.Results = len(totals)
	return &quernv1.KeyServiceTotalResponse{Totals: totals}, false, nil
}

// checkEqualValues fails a sum that has counted equal values once.
func checkEqualValues(k kind.Indexer, t *Tally) error {
	if t.repeater == "" {
		return nil
	}
	return failure.New(failure.HandlerFailed, "the index %s/%s has got equal values from the grain %s, which a sum would count once; "+
		"add a field that tells them apart, such as the number of a line, or return each value once", k.Name(), t.request.GetIndex(), t.repeater)
}

// newTotal returns an empty tally for a request, and the index and the shards to read.
func (s *Scanner) newTotal(k kind.Indexer, in *quernv1.KeyServiceTotalRequest) (t *Tally, index kind.Index, shards []uint32, err error) {
	if in.GetIndex() == "" {
		return nil, index, nil, failure.New(failure.InvalidField, "a total needs an index; %s has %s", in.GetKind(), indexNames(k))
	}
	index, shards, err = s.sourceOf(k, in)
	if err == nil {
		t, err = NewTally(k.Name(), index, in)
	}
	return t, index, shards, err
}

func (s *Scanner) total(
	ctx context.Context, name string, index kind.Index, shards []uint32, t *Tally,
) (building bool, err error) {
	complete, building, err := s.requireComplete(ctx, name, shards, index, kind.Index{Name: kind.Held})
	if t.split != nil {
		t.split.mixed = complete.empty
	}
	if err != nil || complete.empty {
		return building, err
	}
	done := false
	if len(shards) > 1 && t.split == nil && len(t.ranges) <= fewRanges && !s.distant() { // a distant store would need more round trips
		if done, err = t.scanMerged(ctx, s.Records); err != nil {
			return false, err
		}
	}
	if done {
		err = s.addHeld(ctx, name, t)
	} else {
		err = s.tallyShards(ctx, name, shards, t)
	}
	if err != nil {
		return false, err
	}
	after, err := s.readMarkers(ctx, name, complete.shards)
	if err != nil {
		return false, err
	}
	err = complete.confirm(after)
	return err != nil, err
}

// tallyShards adds the entries of some shards to a tally, in parts.
func (s *Scanner) tallyShards(ctx context.Context, name string, shards []uint32, t *Tally) error {
	size := max(1, s.Shards/totalParts)
	merges := s.distant()
	if _, scattered := s.Records.(tallier); scattered && t.split != nil { // an owner adds up all shards of a request
		size = 1
		merges = false
	}
	parts := slices.Collect(slices.Chunk(shards, size))
	for i := 0; i < len(parts); i++ {
		var later []uint32
		if i == 0 {
			later = shards[len(parts[0]):]
		}
		if err := s.tallyPart(ctx, t, parts[i], later...); err != nil {
			return err
		}
		if err := s.addHeld(ctx, name, t); err != nil {
			return err
		}
		// Merging takes a round trip too, so it pays only if many parts are left, and the first was small.
		if i == 0 && merges && len(parts) > 3 && t.Examined() < int64(size*fewKeys/2) {
			rest, err := s.mergeSmallShards(ctx, t, shards[size:], size)
			if err != nil {
				return err
			}
			parts = append(parts[:1], rest...)
		}
	}
	return nil
}

// mergeSmallShards returns one part with all shards that have few entries, and parts of the given size with the others.
// It looks at every shard, because tags can give a few of them more entries than one part can read in time.
func (s *Scanner) mergeSmallShards(ctx context.Context, t *Tally, shards []uint32, size int) (parts [][]uint32, _ error) {
	ranges := t.ranges
	if len(ranges) > fewRanges {
		ranges = []storage.KeyRange{span(ranges)}
	}
	counts, err := s.countUpTo(ctx, shards, fewKeys, ranges...)
	if err != nil {
		return nil, err
	}
	var small, large []uint32
	for i, shard := range shards {
		if counts[i] < fewKeys {
			small = append(small, shard)
		} else {
			large = append(large, shard)
		}
	}
	if small != nil {
		parts = append(parts, small)
	}
	return slices.AppendSeq(parts, slices.Chunk(large, size)), nil
}

// addHeld adds the grains that a tally has left out, with the entries that they have once their holds have ended.
func (s *Scanner) addHeld(ctx context.Context, name string, t *Tally) error {
	var hits []*hit
	for _, key := range t.TakeHeld() {
		hits = append(hits, &hit{shard: keyspace.Shard(key, uint32(s.Shards)), key: key})
	}
	for len(hits) > 0 {
		read, err := s.readHits(ctx, name, hits, nil, nil)
		if err != nil {
			return err
		}
		for _, h := range read {
			if err := t.AddGrain(h.key, h.header.Entries); err != nil {
				return err
			}
			if t.split != nil && h.header.Hold != nil {
				t.split.held[h.shard] = true
			}
			*h = hit{} // releases the state
		}
		hits = hits[len(read):]
	}
	return nil
}
