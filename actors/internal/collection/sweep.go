package collection

import (
	"bytes"
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

// pause is how many milliseconds a sweep waits after a failure, or after finding that a handler may still
// read the entries.
const pause = int64(time.Second / time.Millisecond)

// SweepShard is what a Sweep needs of its shard.
type SweepShard interface {
	host.Shard

	// ReadGarbage reads the page at a key in the table of garbage, or the first page. Any goroutine may call it.
	ReadGarbage(ctx context.Context, from []byte) (*Garbage, error)
	// Delete adds the deletion of a page to the next commit. It reports whether that has changed the commit,
	// and whether it has stopped at entries that a handler may still read.
	Delete(found *Garbage) (changed, inUse bool)
}

// Sweep is the progress of the sweep in one activation. Its methods must be called in a turn, unless they say
// otherwise.
type Sweep struct {
	// Invariant: the phase is committing only while a commit is in flight.
	phase phase
	// due is set if there may be garbage at or after cursor.
	due bool
	// incoming is set if the commit in flight stores new garbage.
	incoming bool
	cursor   []byte
	// restarts counts the calls of StartOver. A page that was read before such a call is dropped.
	restarts uint64
	// retryAt is the time on the shard's clock at which a paused sweep resumes, or 0 if the sweep is not
	// paused. Any goroutine may read this field.
	retryAt atomic.Int64
	shard   SweepShard
}

type phase uint8

const (
	idle           phase = iota
	reading              // the next page is being read
	awaitingCommit       // the page waits for the next commit
	committing           // the page is in the commit in flight
)

// Init prepares the sweep of a new activation.
func (sw *Sweep) Init(s SweepShard) { sw.shard = s }

// Resume makes the sweep look for garbage, when the shard begins to serve or at the time RetryAt.
func (sw *Sweep) Resume() {
	sw.retryAt.Store(0)
	sw.due = true
}

// RetryAt returns the time on the shard's clock at which to call Resume, or 0. Any goroutine may call it.
func (sw *Sweep) RetryAt() int64 { return sw.retryAt.Load() }

// Busy reports whether a page is in progress or due.
func (sw *Sweep) Busy() bool { return sw.phase != idle || sw.due }

// Committing reports whether the commit in flight deletes a page.
func (sw *Sweep) Committing() bool { return sw.phase == committing }

// Continue starts to read the next page, if one is due.
func (sw *Sweep) Continue() {
	if sw.due && sw.phase == idle {
		sw.read()
	}
}

func (sw *Sweep) read() {
	sw.due = false
	if sw.shard.Stopping() {
		return
	}
	sw.phase = reading
	from := sw.cursor
	restarts := sw.restarts
	sw.shard.Read(func(ctx context.Context) func() {
		found, err := sw.shard.ReadGarbage(ctx, from)
		return func() {
			if restarts == sw.restarts {
				sw.arrived(found, err)
			}
		}
	})
}

// arrived adds the deletion of the page that was just read to the next commit.
func (sw *Sweep) arrived(found *Garbage, err error) {
	s := sw.shard
	sw.phase = idle
	if err != nil {
		s.ReadFailed("cannot read deleted entries to free their space; retrying", err)
	}
	if err != nil || !s.Serving() {
		sw.retryAt.Store(s.Now() + pause)
		return
	}
	if found.Malformed > 0 {
		s.Log().Error("ignored malformed records of deleted entries",
			slog.Any("shard", s.ID()), slog.Int("records", found.Malformed), host.Damaged)
	}
	changed, inUse := s.Delete(found)
	if changed {
		sw.phase = awaitingCommit
	}
	sw.cursor = found.Next
	sw.due = sw.due || found.More
	if inUse {
		sw.retryAt.Store(s.Now() + pause)
	}
}

// Encoded is called when a commit starts. garbage says whether the commit stores new garbage.
func (sw *Sweep) Encoded(garbage bool) {
	sw.incoming = garbage
	if sw.phase == awaitingCommit {
		sw.phase = committing
	}
}

// Committed is called when the commit is durable.
func (sw *Sweep) Committed() {
	if sw.phase == committing {
		sw.phase = idle
	}
	sw.due = sw.due || sw.incoming
	sw.incoming = false
}

// Rollback is called when the commit was not written.
func (sw *Sweep) Rollback() {
	if sw.phase != idle {
		sw.StartOver()
	}
	sw.incoming = false
}

// StartOver drops the page that is in progress, and returns to the first range of garbage. The sweep waits for
// Resume, because otherwise a store that refuses commits would make the shard spin.
func (sw *Sweep) StartOver() {
	sw.phase = idle
	sw.cursor = nil
	sw.due = false
	sw.restarts++
	sw.retryAt.Store(1)
}

// One batch of the sweep deletes at most sweepRecords records of at most sweepRanges ranges, and reads about sweepBytes.
const (
	sweepRecords = 1024
	sweepRanges  = sweepRecords / 2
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
	found, list, err := s.listGarbage(ctx, from)
	if err != nil {
		return found, err
	}
	ranges := host.Ranges{Store: s.Store, Shard: s.ID, List: list}
	records, size := 0, 0
	full := func() bool { return records >= sweepRecords || size >= sweepBytes }
	for i := range found.ranges {
		r := &found.ranges[i]
		err := ranges.Scan(ctx, i, func(key, value []byte) bool {
			if full() {
				r.rest = record.Range{From: bytes.Clone(key), To: list[i].To}
				return false
			}
			r.entries = append(r.entries, bytes.Clone(key))
			records++
			size += len(key) + len(value)
			return true
		})
		records++
		if err != nil || full() {
			found.ranges, found.More = found.ranges[:i+1], true
			found.Next = r.key
			if r.rest.From == nil {
				found.Next = successor(r.key)
			}
			return found, err
		}
	}
	return found, nil
}

// listGarbage reads the next records of the table of garbage. It returns a batch without entries, and the keys of its ranges.
func (s *Shard) listGarbage(ctx context.Context, from []byte) (found *Garbage, list []storage.KeyRange, err error) {
	table := []byte{record.TableGarbage}
	if from == nil {
		from = table
	}
	found = &Garbage{Next: from}
	err = s.Store.Scan(ctx, s.ID, from, record.PrefixEnd(table), func(key, value []byte) bool {
		number, whole, ok := record.ParseGarbage(key, bytes.Clone(value))
		if !ok && len(list) > 0 { // the batch may end earlier, and the record would then be counted twice
			found.More = true
			return false
		}
		found.Next = successor(key)
		if !ok {
			found.Malformed++
			return true
		}
		found.ranges = append(found.ranges, garbageRange{key: bytes.Clone(key), number: number})
		list = append(list, storage.KeyRange(whole))
		found.More = len(list) == sweepRanges
		return !found.More
	})
	return found, list, err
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
