package query

import (
	"context"
	"runtime"
	"sync"
)

// shortTotal is the number of entries after which a total counts as long.
const shortTotal = 1024

// lanes limits the parts of totals that are read at once. A part never blocks, so many of them would keep all other
// goroutines waiting for a processor. Every total begins in the short lane, and a small one stays there, so it does
// not wait for whole long ones. Each lane is first in, first out; the callers bound the number that wait.
type lanes struct {
	once        sync.Once
	short, long chan struct{}
}

// tallyPart adds the entries of some shards to a total, once its lane has room.
func (s *Scanner) tallyPart(ctx context.Context, t *Tally, shards []uint32) error {
	owners, scattered := s.Records.(tallier)
	s.lanes.once.Do(func() {
		width := max(1, runtime.GOMAXPROCS(0)/2)
		if scattered { // a part mostly waits for another node
			width = remoteReaders
		}
		s.lanes.short = make(chan struct{}, width)
		s.lanes.long = make(chan struct{}, width)
	})
	lane := s.lanes.short
	if t.Examined() >= shortTotal {
		lane = s.lanes.long
	}
	select {
	case lane <- struct{}{}:
		defer func() { <-lane }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if scattered {
		return owners.Tally(ctx, t, shards)
	}
	return t.Scan(ctx, s.Records, shards)
}
