package query

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/quern-io/quern/storage"
)

// shortTotal is the number of entries after which a total counts as long.
const shortTotal = 1024

// remoteSnapshots is half the number of snapshots that the PostgreSQL store offers by default.
const remoteSnapshots = 2

// totalLimiter limits the parts of totals that are read at once. A part never blocks, so many of them would keep all other
// goroutines waiting for a processor. Every total begins in the short queue, and a small one stays there, so it does
// not wait for whole long ones. Each queue is first in, first out; the callers bound the number that wait.
type totalLimiter struct {
	once        sync.Once
	short, long chan struct{}
	// snapshots limits the long totals and offsets that have a snapshot, which keeps memory or a connection from other queries.
	snapshots chan struct{}
}

func (s *Scanner) limiter() *totalLimiter {
	l := &s.totalLimiter
	l.once.Do(func() {
		width := max(1, runtime.GOMAXPROCS(0)/2)
		if _, scattered := s.Records.(tallier); scattered { // a part mostly waits for another node
			width = remoteReaders
		}
		l.short = make(chan struct{}, width)
		l.long = make(chan struct{}, width)
		if s.Remote {
			width = min(width, remoteSnapshots)
		}
		l.snapshots = make(chan struct{}, width)
	})
	return l
}

// tallyPart adds the entries of some shards to a total, once its queue has room. If they are cold, it reads ahead
// in the later shards.
func (s *Scanner) tallyPart(ctx context.Context, t *Tally, shards []uint32, later ...uint32) error {
	semaphore := s.limiter().short
	if t.Examined() >= shortTotal {
		if err := s.keepSnapshot(ctx); err != nil {
			return err
		}
		semaphore = s.limiter().long
	}
	select {
	case semaphore <- struct{}{}:
		defer func() { <-semaphore }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if owners, scattered := s.Records.(tallier); scattered {
		return owners.Tally(ctx, t, shards)
	}
	began := time.Now()
	if err := t.Scan(ctx, s.Records, shards); err != nil {
		return err
	}
	if len(later) > 0 && !s.distant() && cold(began, entryBytes*(int(t.Examined())+seekCost*len(shards)*len(t.ranges))) {
		ranges := append([]storage.KeyRange{heldKeys(t.request.GetKind())}, t.ranges...)
		readAhead(ctx, s.Records, 0, rangesIn(later, aheadRecords, ranges...))
	}
	return nil
}
