package query

import (
	"context"

	"github.com/quern-io/quern/storage"
)

// A set can be read with one seek for each of its values in each shard. If the shards have only a few entries for each
// value, it is cheaper to sweep: to read all entries from the lowest value to the highest, and test them.

const (
	// seekCost is the number of entries that can be read in the time of one seek.
	seekCost = 20
	// fewRanges is the number of ranges up to which a sweep is not considered.
	fewRanges = 16
)

// span returns the range that covers some ascending ranges.
func span(ranges []storage.KeyRange) storage.KeyRange {
	return storage.KeyRange{From: ranges[0].From, To: ranges[len(ranges)-1].To}
}

// sweepPays decides from one shard whether to sweep some ascending ranges. It also returns the number of entries that
// it has read. The other shards are similar, unless tags make them uneven.
func sweepPays(ctx context.Context, store storage.Reader, shard uint32, ranges []storage.KeyRange) (pays bool, entries int, _ error) {
	if len(ranges) <= fewRanges {
		return false, 0, nil
	}
	all := span(ranges)
	sample := storage.Probe{Shard: shard, From: all.From, To: all.To, Limit: seekCost * len(ranges)}
	err := storage.Survey(ctx, store, []storage.Probe{sample}, func(int, []byte, []byte) { entries++ })
	return entries < sample.Limit, entries, err
}
