package query

import (
	"context"

	"github.com/quern-io/quern/storage"
)

// survey is like storage.Survey, but reads several shards at a time from a store that is not a Surveyor.
func (s *Scanner) survey(ctx context.Context, probes []storage.Probe, found func(probe int, key, value []byte)) error {
	if all, ok := s.Records.(storage.Surveyor); ok {
		return all.Survey(ctx, probes, found)
	}
	var starts []int // the index of each shard's first probe
	for i := range probes {
		if i == 0 || probes[i].Shard != probes[i-1].Shard {
			starts = append(starts, i)
		}
	}
	starts = append(starts, len(probes))
	return s.each(len(starts)-1, func(n int) error {
		first := starts[n]
		return storage.Survey(ctx, s.Records, probes[first:starts[n+1]], func(i int, key, value []byte) { found(first+i, key, value) })
	})
}
