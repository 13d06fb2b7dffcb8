package states

import (
	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
)

// A scan decodes a block at each level, even if its range is empty there. A block that has a large value is as large, and so
// a scan of timers could cost as much as the load of many large states. Two things prevent that: such a value gets its own
// block, and a scan skips the blocks in which no record's key begins with the same byte as the keys that it looks for.
// A table that lacks that information is read in full.

const (
	firstByteProperty = "quern.first-byte"
	// leastBlockPercent is how full a block must be before it ends at a record that does not fit.
	leastBlockPercent = 1
)

// separateBlocks sets the options for writing tables.
func separateBlocks(o *pebble.Options) {
	o.BlockPropertyCollectors = []func() pebble.BlockPropertyCollector{func() pebble.BlockPropertyCollector {
		return sstable.NewBlockIntervalCollector(firstByteProperty, firstBytes{}, nil)
	}}
	for i := range o.Levels {
		o.Levels[i].BlockSizeThreshold = leastBlockPercent
	}
}

// firstBytes implements sstable.IntervalMapper. It counts a deletion like a record, so no scan can skip one.
type firstBytes struct{}

// MapPointKey implements sstable.IntervalMapper.
func (firstBytes) MapPointKey(key sstable.InternalKey, _ []byte) (sstable.BlockInterval, error) {
	_, record, isRow, ok := ParseKey(key.UserKey)
	if !ok || isRow || len(record) == 0 {
		return sstable.BlockInterval{}, nil
	}
	return sstable.BlockInterval{Lower: uint64(record[0]), Upper: uint64(record[0]) + 1}, nil
}

// MapRangeKeys implements sstable.IntervalMapper. Range deletions are no range keys, and are never skipped.
func (firstBytes) MapRangeKeys(sstable.Span) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}

// blockFilters returns the filters for a scan of the range, or nil.
func (r *Range) blockFilters() []pebble.BlockPropertyFilter {
	if len(r.From) == 0 || len(r.To) == 0 {
		return nil
	}
	end := uint64(r.To[0])
	if len(r.To) > 1 {
		end++
	}
	filters := make([]pebble.BlockPropertyFilter, 1, 2) // Pebble appends one
	filters[0] = sstable.NewBlockIntervalFilter(firstByteProperty, uint64(r.From[0]), end, nil)
	return filters
}
