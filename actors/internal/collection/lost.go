package collection

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// lostPeriods caches a shard's records of record.TableLost. They are read when a follower first
// needs them.
type lostPeriods struct {
	read atomic.Bool

	mu   sync.Mutex
	ends map[int64]int64 // by the start of each period
}

func (l *lostPeriods) add(from, to int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.ends == nil {
		l.ends = make(map[int64]int64)
	}
	l.ends[from] = max(l.ends[from], to)
}

func (l *lostPeriods) contain(at int64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for from, to := range l.ends {
		if from <= at && at < to {
			return true
		}
	}
	return false
}

// NoteLost records that an import into g may have undone the changes of the period [from, to). It
// returns the size of that record in the next commit.
func (g *Grain) NoteLost(from, to int64) (size int) {
	g.shard.lost.add(from, to)
	r := record.LostPeriod(from, to)
	return g.shard.add(g, r.Key, nil, change{r.Value, true})
}

// Lost implements kind.Entries.
func (tx *Tx) Lost(at int64) (bool, error) {
	s := tx.shard
	if s.lost.read.Load() {
		return s.lost.contain(at), nil
	}
	if tx.fork == nil {
		return false, kind.ErrMiss
	}
	ctx, cancel := context.WithTimeout(tx.fork.ctx, s.ReadTimeout)
	defer cancel()
	err := s.Store.Scan(ctx, s.ID, []byte{record.TableLost}, []byte{record.TableLost + 1}, func(key, value []byte) bool {
		if from, to, ok := record.ParseLostPeriod(key, value); ok {
			s.lost.add(from, to)
		}
		return true
	})
	if err != nil {
		return false, failure.Wrap(err, failure.StoreUnavailable, "the times of restores could not be read from the store: %v", err).After(time.Second)
	}
	s.lost.read.Store(true)
	return s.lost.contain(at), nil
}
