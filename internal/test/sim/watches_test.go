package sim_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
)

// watches is the workload for an increasing counter that every client watches. The workload
// checks that no watcher sees a value that is later rolled back, and that every watcher sees the
// final value.
type watches struct {
	world   *world
	clients []*client.Client

	rounds int
	key    string
	seen   []atomic.Int64 // by client
	end    context.CancelFunc
}

func (s *watches) begin() int {
	s.rounds++
	s.key, s.seen = fmt.Sprint("watched", s.rounds), make([]atomic.Int64, len(s.clients))
	var ctx context.Context
	ctx, s.end = context.WithCancel(context.Background())
	for i, c := range s.clients {
		go s.watch(ctx, c, s.key, &s.seen[i])
	}
	return 1
}

func (s *watches) watch(ctx context.Context, c *client.Client, key string, seen *atomic.Int64) {
	for ; ctx.Err() == nil; pass(time.Second) {
		for e, err := range c.Counter(key).Watch(ctx) {
			if err != nil {
				break
			}
			if last := seen.Swap(e.Value); e.Value < last {
				s.world.violate("a watcher of %s saw %d after %d", key, e.Value, last)
			}
		}
	}
}

func (s *watches) operate(k *worker) {
	var before, value int64
	for i := range s.seen {
		before = max(before, s.seen[i].Load())
	}
	added := k.try(func(ctx context.Context) (err error) {
		value, err = k.client.Counter(s.key).Add(ctx, 1)
		return err
	})
	if added.outcome == done && value <= before {
		s.world.violate("%s became %d after a watcher had seen %d", s.key, value, before)
	}
}

func (s *watches) check(c *client.Client) bool {
	defer s.end()
	return s.world.eventually("every watcher has seen the last value", func(ctx context.Context) error {
		last, err := c.Counter(s.key).Get(ctx)
		for i := range s.seen {
			if seen := s.seen[i].Load(); err == nil && seen != last {
				err = fmt.Errorf("client %d has seen %d of %d", i, seen, last)
			}
		}
		return err
	})
}
