package sim_test

import (
	"context"
	"fmt"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/adds"
)

// counters is the workload for single adds, batches and bulk adds, with timeouts from a millisecond to
// longPatience. It checks each add against its outcome, and that a patient caller learns the outcome
// unless its session is lost.
type counters struct {
	world  *world
	caller adds.Caller
}

func newCounters(w *world) *counters {
	s := &counters{world: w, caller: adds.Caller{Patience: longPatience, Sure: w.keepsSessions()}}
	for i := range 10 {
		s.caller.Keys = append(s.caller.Keys, fmt.Sprint("counter", i))
	}
	return s
}

func (*counters) begin() int { return 6 }

func (s *counters) operate(k *worker) {
	s.world.operations.Add(1)
	s.caller.Operate(k.client, k.Rand)
}

func (s *counters) check(c *client.Client) bool {
	w := s.world
	known, violations := s.caller.Report()
	for _, v := range violations {
		w.violate("%s", v)
	}
	all := make(map[string]int64)
	read := w.eventually("the counters are read", func(ctx context.Context) error {
		for key := range known {
			value, err := c.Counter(key).Get(ctx)
			if err != nil {
				return err
			}
			all[key] = value
		}
		return nil
	})
	if !read {
		return false
	}
	for key, counter := range known {
		for _, v := range counter.Check(all[key]) {
			w.violate("%s: %s", key, v)
		}
	}
	return !w.failed()
}
