package sim_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// rateLimits is the workload for refusals that are not stored. A throttle's answer depends on the time, so the delayed
// copy of a refused call would often be admitted.
type rateLimits struct {
	world *world
	// Each round has its own keys, because a restore undoes calls.
	rounds int

	mu       sync.Mutex // guards outcomes
	outcomes map[int]outcome
}

const (
	throttled     = failure.Refusal("THROTTLED")
	throttleDelay = 7 * time.Millisecond
)

type throttle struct {
	// Admitted has the IDs of the calls, or of the reports about them, in order.
	Admitted []int
}

var (
	passThrottle   = grains.Write[int, none]("Throttle", "Pass")
	reportThrottle = grains.Write[int, none]("Throttle", "Report")
	readThrottle   = grains.Read[none, []int]("Throttle", "Read")
)

func throttleKind() *grains.Kind {
	phase := func(t *grains.Turn) int64 { return t.Now().UnixMilli() / 5 % 3 }
	return grains.New("Throttle",
		grains.OnWrite(passThrottle, func(s *throttle, t *grains.Turn, id int) (none, error) {
			switch phase(t) {
			case 0:
				return none{}, throttled.Refuse("").After(throttleDelay)
			case 1:
				return none{}, declined
			}
			s.Admitted = append(s.Admitted, id)
			reportThrottle.Send(t, t.Key()+"-reports", id)
			return none{}, nil
		}),
		grains.OnWrite(reportThrottle, func(s *throttle, t *grains.Turn, id int) (none, error) {
			if phase(t) == 0 {
				return none{}, throttled.Refuse("").After(throttleDelay)
			}
			s.Admitted = append(s.Admitted, id)
			return none{}, nil
		}),
		grains.OnRead(readThrottle, func(s *throttle, _ *grains.View, _ none) ([]int, error) { return s.Admitted, nil }))
}

func (l *rateLimits) key() string { return fmt.Sprint("throttle-", l.rounds) }

func (l *rateLimits) begin() int {
	l.rounds++
	l.outcomes = make(map[int]outcome)
	return 2
}

func (l *rateLimits) operate(k *worker) {
	id := k.newID()
	key := oneOf(k.dice, "", fmt.Sprint("op-", id))
	r := k.try(func(ctx context.Context) error {
		_, err := passThrottle.IdempotencyKey(key).Call(ctx, k.client, l.key(), id)
		return err
	})
	if e, _ := errors.AsType[*failure.Error](r.err); errors.Is(r.err, throttled) && e.RetryAfter != throttleDelay {
		l.world.violate("the call %d was told to wait for %v", id, e.RetryAfter)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.outcomes[id] = r.outcome
}

func (l *rateLimits) check(c *client.Client) bool {
	w := l.world
	var admitted []int
	reported := w.eventually("the throttle's reports have arrived in order", func(ctx context.Context) (err error) {
		if admitted, err = readThrottle.Call(ctx, c, l.key(), none{}); err != nil {
			return err
		}
		reports, err := readThrottle.Call(ctx, c, l.key()+"-reports", none{})
		if err == nil && !slices.Equal(reports, admitted) {
			return fmt.Errorf("the calls are %v, and the reports %v", admitted, reports)
		}
		return err
	})
	if !reported {
		return false
	}
	times := make(map[int]int)
	for _, id := range admitted {
		times[id]++
	}
	for id, told := range l.outcomes {
		if n := times[id]; n > 1 || (told == done && n == 0) || (told == notDone && n == 1) {
			w.violate("%s has admitted the call %d %d times, whose client has got the outcome %d", l.key(), id, n, told)
		}
	}
	return !w.failed()
}
