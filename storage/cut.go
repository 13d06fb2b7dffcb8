package storage

import (
	"bytes"
	"context"
)

// Cutter is a Store that can be read as it was at one moment, while commits continue.
type Cutter interface {
	Store

	// Cut calls read once for each shard. The shards are as they were at one moment during the
	// call, which is the same for all of them. The calls of read may be concurrent. The first error
	// ends the cut, and is returned.
	Cut(ctx context.Context, read func(context.Context, Frozen) error) error
}

// Frozen is a shard as it was at the moment of a cut.
type Frozen struct {
	Shard uint32
	Epoch uint64
	// Time is the shard's clock at its last commit, in Unix milliseconds.
	Time int64
	// Scan is like Store.Scan for the whole shard. It is valid only during the call that received it.
	Scan func(yield func(key, value []byte) bool) error
}

// recordOverhead is the approximate memory that a Record needs beyond its key and value.
const recordOverhead = 64

// InPages copies the records of a scan into pages of about size bytes, and passes each page to f. No
// page is empty. InPages stops at the first error, and returns it.
func InPages(scan func(yield func(key, value []byte) bool) error, size int, f func(page []Record) error) error {
	var page []Record
	var used int
	var failed error
	err := scan(func(key, value []byte) bool {
		page = append(page, Record{Key: bytes.Clone(key), Value: bytes.Clone(value)})
		used += len(key) + len(value) + recordOverhead
		if used >= size {
			failed, page, used = f(page), nil, 0
		}
		return failed == nil
	})
	switch {
	case failed != nil:
		return failed
	case err != nil || len(page) == 0:
		return err
	default:
		return f(page)
	}
}
