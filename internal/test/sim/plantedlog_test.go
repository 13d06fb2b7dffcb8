//go:build long

package sim_test

import (
	"bytes"
	"context"
	"math"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// This file has the planted bugs of a store's log.

// A logReader receives the commits of a log.
type logReader = func(number uint64, batches []byte) bool

// spoiledLog is a store that puts a filter before the reader of its log.
type spoiledLog struct {
	*embedded.Store

	filter func(logReader) logReader
}

func spoilLog(filter func(logReader) logReader) func(*embedded.Store) storage.Store {
	return func(s *embedded.Store) storage.Store { return spoiledLog{s, filter} }
}

func (s spoiledLog) ReadLog(ctx context.Context, from storage.Position, yield logReader) (storage.Position, error) {
	return s.Store.ReadLog(ctx, from, s.filter(yield))
}

// skipCommits leaves out the first commit of each segment.
func skipCommits(yield logReader) logReader {
	count := 0
	return func(number uint64, batches []byte) bool {
		count++
		return count == 1 || yield(number, batches)
	}
}

// repeatCommits adds the first commit of each segment to its twentieth.
func repeatCommits(yield logReader) logReader {
	var first []byte
	count := 0
	return func(number uint64, batches []byte) bool {
		count++
		switch count {
		case 1:
			first = bytes.Clone(batches)
		case 20:
			batches = append(bytes.Clone(batches), first...)
		}
		return yield(number, batches)
	}
}

// lateLog is a store whose log seems to end where it did at the previous call of LogEnd. Only the shipper's
// goroutine uses its fields.
type lateLog struct {
	*embedded.Store

	shown, hidden uint64
}

func (s *lateLog) LogEnd(ctx context.Context) (storage.Position, error) {
	end, err := s.Store.LogEnd(ctx)
	s.shown, s.hidden = s.hidden, end.Number
	return end, err
}

func (s *lateLog) ReadLog(ctx context.Context, from storage.Position, yield logReader) (storage.Position, error) {
	if s.shown <= from.Number {
		return from, nil
	}
	return s.Store.ReadLog(ctx, from, func(number uint64, batches []byte) bool { return yield(number, batches) && number < s.shown })
}

// unkeptLog is a store that keeps nothing for the reader of its log.
type unkeptLog struct{ *embedded.Store }

func (s unkeptLog) KeepLog(uint64) { s.Store.KeepLog(math.MaxUint64) }
