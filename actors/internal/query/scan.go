package query

import (
	"bytes"
	"context"
	"log/slog"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/catalog"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	"github.com/quern-io/quern/storage"
)

// Kind is a kind that this node serves.
type Kind = catalog.Kind

// Scanner reads the records of all shards. Its methods may be called concurrently, and its fields
// must not change after the first call.
type Scanner struct {
	// Records reads the records of any shard, and Shards is the number of shards. See [Plain] for records outside a store.
	Records storage.Querier
	Shards  int
	// Store is the ID of the store, which cursors repeat.
	Store [16]byte
	// Remote is true if every read is a network round trip.
	Remote bool
	// Exclusive is true if no other process writes to the store, so that a complete index stays complete.
	Exclusive bool
	// FindKind returns the kind that has the given name or alias. If this node does not serve the
	// kind, FindKind returns an UNKNOWN_KIND error.
	FindKind func(name string) (Kind, error)
	// Load makes the owner of a grain load it, so that its hold is resolved.
	Load func(ctx context.Context, kind, key string)
	// Resolve ends a hold if its transaction has been decided. If the store refuses that, Resolve returns the
	// outcome and the store's error.
	Resolve func(ctx context.Context, kind, key string, hold *storev1.Hold) (commits bool, refused error)
	// Measure, if not nil, gets the cost of each page, total and read of a window, even if that has failed.
	Measure func(Cost)
	// Purging reports whether the store may still have data whose purge a restore has undone.
	Purging func() bool
	// Now returns the time at which expiries are evaluated. If Now is nil, time.Now is used.
	Now func() time.Time
	// MemoryBudget limits the bytes of memory that an export uses for the messages of one key. Zero means no limit.
	MemoryBudget int64
	// DecodeTimeout is how long List waits for a program's code to decode one state.
	DecodeTimeout time.Duration
	Log           *slog.Logger

	pages        sync.Pool // holds *page
	memos        sync.Map  // holds a *memo for the name of each kind
	totalLimiter totalLimiter
	numberOnce   sync.Once
	numbers      []uint32 // see allShards
}

// remoteReaders is the number of shards that are read concurrently over the network.
const remoteReaders = 16

// readers returns the number of shards to read concurrently. If the store is in this process, the
// readers use only half of the processors, so that calls can use the other half.
func (s *Scanner) readers() int {
	if s.Remote {
		return remoteReaders
	}
	return max(1, runtime.GOMAXPROCS(0)/2)
}

// readRecord returns the value of one record, or nil if there is none.
func (s *Scanner) readRecord(ctx context.Context, shard uint32, key []byte) (value []byte, err error) {
	err = s.Records.Read(ctx, shard, [][]byte{key}, func(_ int, found []byte) { value = bytes.Clone(found) })
	return value, err
}

// eachShard calls read for every shard, several at a time, and returns the first error.
func (s *Scanner) eachShard(read func(shard uint32) error) error {
	return s.each(s.Shards, func(i int) error { return read(uint32(i)) })
}

// each calls the given function for the numbers from 0 to n-1, several at a time, and
// returns the first error. It starts the calls in order.
func (s *Scanner) each(n int, read func(i int) error) error {
	if n == 1 {
		return read(0)
	}
	return s.eachOverlapping(n, func(i int) (bool, error) { return false, read(i) })
}

// eachOverlapping is like each, but adds a reader whenever a call reports that it has waited for the disk, up to
// remoteReaders. It is for calls whose reads depend on each other, and so cannot be a survey.
func (s *Scanner) eachOverlapping(n int, read func(i int) (waited bool, err error)) error {
	var next, started atomic.Int64
	var failed atomic.Pointer[error]
	var readers sync.WaitGroup
	var reader func()
	reader = func() {
		for i := int(next.Add(1)) - 1; i < n && failed.Load() == nil; i = int(next.Add(1)) - 1 {
			waited, err := read(i)
			if err != nil {
				failed.CompareAndSwap(nil, &err)
			} else if waited && started.Add(1) <= remoteReaders {
				readers.Go(reader)
			}
		}
	}
	first := min(s.readers(), n)
	started.Store(int64(first))
	for range first {
		readers.Go(reader)
	}
	readers.Wait()
	if err := failed.Load(); err != nil {
		return *err
	}
	return nil
}

// Time returns the current time of grains.
func (s *Scanner) Time() time.Time {
	if s.Now != nil {
		return s.Now()
	}
	return time.Now()
}
