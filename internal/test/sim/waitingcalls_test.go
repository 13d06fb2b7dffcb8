package sim_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

const (
	passedWait path = "wait that a session's window has passed"

	// rushSize is more waits than fit into the window of a session.
	rushSize = 1030

	stillClosed = failure.Refusal("STILL_CLOSED")
)

// waitingCalls is the workload for calls that wait. Some visitors wait at a turnstile, while their client rushes so many
// later waits through the same shard that the session's window must pass theirs. That also happens to the other
// workloads' waiters and slow calls. Once the turnstile is open, each visitor must have entered as its outcome says.
type waitingCalls struct {
	world *world
	// visits belongs to the only worker, and between the phases to check.
	visits map[string][]visit
}

// A turnstile is the state of the kind Turnstile.
type turnstile struct {
	Open    bool
	Entered []int // the visitors, in their order
}

// A visit is the outcome of one call that waits.
type visit struct {
	position int // in turnstile.Entered
	err      error
}

var (
	enterTurnstile = grains.Write[int, int]("Turnstile", "Enter").Waits()
	openTurnstile  = grains.Write[none, none]("Turnstile", "Open")
	showTurnstile  = grains.Read[none, []int]("Turnstile", "Show")
)

func turnstileKind() *grains.Kind {
	return grains.New("Turnstile",
		grains.OnWrite(enterTurnstile, func(s *turnstile, t *grains.Turn, visitor int) (int, error) {
			if !s.Open {
				return 0, cmp.Or(t.Wait("entrance", time.Hour), error(stillClosed))
			}
			s.Entered = append(s.Entered, visitor)
			return len(s.Entered) - 1, nil
		}),
		grains.OnWrite(openTurnstile, func(s *turnstile, _ *grains.Turn, _ none) (none, error) {
			s.Open = true
			return none{}, nil
		}),
		grains.OnRead(showTurnstile, func(s *turnstile, _ *grains.View, _ none) ([]int, error) { return s.Entered, nil }))
}

func (s *waitingCalls) begin() int {
	s.visits = make(map[string][]visit)
	return 1
}

func (s *waitingCalls) operate(k *worker) {
	tag := "{" + queueKey(k.IntN(2)) + "}" // a standalone node checks the order of the waiters in these shards
	key := fmt.Sprint(tag, k.newID())
	c := k.client
	visits := make([]visit, 4)
	var visitors sync.WaitGroup
	var ended atomic.Bool
	for i := range visits {
		ctx, cancel := context.WithTimeout(context.Background(), longPatience)
		defer cancel()
		patient := i == 0 || k.oneIn(2)
		if !patient {
			time.AfterFunc(k.upTo(3*time.Second), cancel)
		}
		visitors.Go(func() {
			v := &visits[i]
			v.position, v.err = enterTurnstile.Call(ctx, c, key, i)
			if patient {
				ended.Store(true)
				s.checkPatient(key, v.err)
			}
		})
	}
	pass(k.upTo(time.Second))
	if rush(c, tag) && !ended.Load() {
		s.world.take(passedWait)
	}
	pass(k.upTo(4 * time.Second))
	k.insist("", func(ctx context.Context, _ string) error {
		_, err := openTurnstile.Call(ctx, k.client, key, none{})
		return err
	})
	visitors.Wait()
	s.visits[key] = visits
}

// rush makes rushSize calls that may wait, but need not. It reports whether all have succeeded.
func rush(c *client.Client, tag string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), 8*time.Second)
	defer cancel()
	return eachKey(slices.Repeat([]string{tag + "free"}, rushSize), func(_ int, key string) error {
		_, err := c.Lock(key).Grant(ctx, handles.LockOptions{Owner: "rush", TTL: time.Second})
		return err
	}) == nil
}

// checkPatient checks that a visitor who has not left learns the outcome, if the plan loses no session.
func (s *waitingCalls) checkPatient(key string, err error) {
	w := s.world
	if err != nil && failure.OutcomeOf(err) == failure.Unknown && w.standalone != nil && w.keepsSessions() {
		w.violate("a patient visitor of %s has got %v", key, err)
	}
}

func (s *waitingCalls) check(c *client.Client) bool {
	w := s.world
	return w.eventually("the turnstiles are read", func(ctx context.Context) error {
		for key, visits := range s.visits {
			entered, err := showTurnstile.Call(ctx, c, key, none{})
			if err != nil {
				return err
			}
			for visitor, v := range visits {
				if !v.explains(visitor, entered) {
					w.violate("visitor %d of %s has got %d, %v, but the visitors %v have entered", visitor, key, v.position, v.err, entered)
				}
			}
		}
		return nil
	}) && !w.failed()
}

// explains reports whether the visit's outcome agrees with the list of those who have entered.
func (v visit) explains(visitor int, entered []int) bool {
	position := slices.Index(entered, visitor)
	switch {
	case slices.Contains(entered[position+1:], visitor):
		return false
	case v.err == nil:
		return position == v.position
	default:
		return position < 0 || failure.OutcomeOf(v.err) != failure.NotDone
	}
}
