package sim_test

import (
	"context"
	"fmt"
	"slices"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/storagetest"
)

const mergedPage path = "page from a merged order"

// Merge compares each result with scans of all shards in the same snapshot.
func (s *jointStore) Merge(ctx context.Context, m storage.Merge, found storage.MergeFunc) error {
	w := s.process.world
	var got, want []string
	var wantsMore []bool
	describe := func(inRange int, shard uint32, key []byte) string {
		return fmt.Sprintf("%d: %q in %d", inRange, key, shard)
	}
	skips := w.losesEntries
	err := s.replicaStore.Merge(ctx, m, func(inRange int, shard uint32, key, value []byte) bool {
		if skips {
			skips = false
			return true
		}
		got = append(got, describe(inRange, shard, key))
		wantsMore = append(wantsMore, found(inRange, shard, key, value))
		return wantsMore[len(wantsMore)-1]
	})
	if err != nil {
		return err
	}
	w.take(mergedPage)
	err = storagetest.MergeByScans(ctx, s.replicaStore, s.Info().Shards, m, func(inRange int, shard uint32, key, _ []byte) bool {
		want = append(want, describe(inRange, shard, key))
		return len(want) > len(wantsMore) || wantsMore[len(want)-1]
	})
	if err == nil && !slices.Equal(got, want) {
		w.violate("the merged order of %q has %s, but the shards have %s", m.Prefix, got, want)
	}
	return err
}
