package collection

import (
	"bytes"
	"context"
	"errors"

	"github.com/quern-io/quern/actors/internal/record"
)

// One batch of the sweep deletes at most sweepRecords records, and reads about sweepBytes.
const (
	sweepRecords = 1024
	sweepBytes   = 4 << 20
)

// Garbage holds the records for one batch of the sweep.
type Garbage struct {
	ranges []garbageRange
	// Next is the key in the table of garbage at which the next batch continues.
	Next []byte
	// More reports whether there may be more garbage at Next.
	More bool
	// Malformed counts the records in the table of garbage that were skipped.
	Malformed int
}

// garbageRange is a stored range of garbage, with the keys of the entries that this batch deletes
// from it.
type garbageRange struct {
	key     []byte
	number  uint64
	entries [][]byte
	// rest is the part of the range after the entries that were read. rest.From is nil if that part
	// is empty.
	rest record.Range
}

// ReadGarbage reads the next batch of the sweep. Reading starts at the given key in the table of
// garbage, or at the start of that table if the key is nil. Any goroutine may call ReadGarbage.
func (s *Shard) ReadGarbage(ctx context.Context, from []byte) (*Garbage, error) {
	ctx, cancel := context.WithTimeout(ctx, s.ReadTimeout)
	defer cancel()
	table := []byte{record.TableGarbage}
	if from == nil {
		from = table
	}
	found, records, size := &Garbage{Next: from}, 0, 0
	var failed error
	err := s.Store.Scan(ctx, s.ID, from, record.PrefixEnd(table), func(key, value []byte) bool {
		number, whole, ok := record.ParseGarbage(key, bytes.Clone(value))
		found.Next = successor(key)
		if !ok {
			found.Malformed++
			return true
		}
		r := garbageRange{key: bytes.Clone(key), number: number}
		failed = s.Store.Scan(ctx, s.ID, whole.From, whole.To, func(key, value []byte) bool {
			if records >= sweepRecords || size >= sweepBytes {
				r.rest, found.Next = record.Range{From: bytes.Clone(key), To: whole.To}, r.key
				return false
			}
			r.entries, records, size = append(r.entries, bytes.Clone(key)), records+1, size+len(key)+len(value)
			return true
		})
		found.ranges, records = append(found.ranges, r), records+1
		found.More = records >= sweepRecords || size >= sweepBytes
		return failed == nil && !found.More
	})
	return found, errors.Join(err, failed)
}

// Sweep adds the deletion of garbage to the next commit, and returns the number of bytes by which
// that commit grows. The same commit shortens or deletes the record of each range, so the sweep
// can resume after a crash. The result held is true if the batch ended early, at a range that a
// fork may still read.
func (s *Shard) Sweep(found *Garbage) (size int, held bool) {
	for _, r := range found.ranges {
		if s.spared[r.number] {
			if r.rest.From != nil {
				found.Next = successor(r.key)
			}
			continue
		}
		if s.holds(r.number) {
			found.Next, found.More = r.key, false
			return size, true
		}
		for _, key := range r.entries {
			size += s.add(nil, key, nil, change{})
		}
		rest := change{}
		if r.rest.From != nil {
			rest = change{record.AppendGarbage(nil, r.rest), true}
		}
		size += s.add(nil, r.key, nil, rest)
	}
	return size, false
}
