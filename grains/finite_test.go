package grains_test

import (
	"context"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// A twig causes further twigs at the next grain of a ring, down to some depth.
type twig struct {
	Ring       []string
	Depth, Fan int
	// By is "task" or "call" if the further twigs are not sent at once, and "name" if every tenth has a name.
	By string
	// N numbers the twigs that one grain sends.
	N   int
	Pad string
}

type bush struct {
	Grown, Sent, Last, Late int
	Open                    bool
	Next                    time.Time
}

var (
	growTwig  = grains.Write[twig, int]("Bush", "Grow")
	phoneTwig = grains.Write[twig, int]("Bush", "Phone")
	relayTwig = grains.Write[twig, int]("Bush", "Relay")
	fetchTwig = grains.NewTask[twig, int]("Bush", "Fetch")
	fillGate  = grains.Write[twig, int]("Bush", "Fill")
	passGate  = grains.Write[twig, int]("Bush", "Pass")
	openGate  = grains.Write[string, int]("Bush", "Open")
	joinCrowd = grains.Write[string, int]("Bush", "Join")
	askSlowly = grains.Write[int, int]("Bush", "AskSlowly")
	askLimit  = grains.NewTask[int, int]("Bush", "Ask")
	passLimit = grains.Write[int, int]("Bush", "Limit")
	showBush  = grains.Read[int, bush]("Bush", "Show")
)

// limitPeriod is the time between two calls that passLimit admits.
const limitPeriod = time.Second

func (b *bush) grow(t *grains.Turn, in twig) (int, error) {
	b.Grown++
	if in.By == "name" && in.N != b.Last+1 && in.N != 0 {
		b.Late++
	}
	b.Last = in.N
	if in.Depth == 0 {
		return 0, nil
	}
	in.Depth--
	in.Ring = append(in.Ring[1:], in.Ring[0])
	for range in.Fan {
		b.Sent++
		in.N = b.Sent
		switch {
		case in.By == "task":
			fetchTwig.Start(t, in)
		case in.By == "call":
			phoneTwig.Send(t, in.Ring[0], in)
		case in.By == "name" && in.N%10 == 0:
			growTwig.Send(t, in.Ring[0], in, grains.Named(fmt.Sprint(in.N)))
		default:
			growTwig.Send(t, in.Ring[0], in)
		}
	}
	return 0, nil
}

// fill sends twigs to a closed gate, and lets a third grain open it after the last one, unless By is "closed".
func (b *bush) fill(t *grains.Turn, in twig) (int, error) {
	for range in.Fan {
		passGate.Send(t, "gate", in)
	}
	in.Depth--
	if in.Depth > 0 {
		fillGate.Send(t, t.Key(), in)
	} else if in.By != "closed" {
		openGate.Send(t, "porter", "gate")
	}
	return 0, nil
}

var bushStores = map[string]func() storage.Store{
	"a durable store":  func() storage.Store { return durableStore() },
	"the memory store": func() storage.Store { return newStore() },
}

// bushes is a node of one shard.
type bushes struct {
	*rig

	tries atomic.Int64 // of passLimit
}

func newBushes(t *testing.T, cfg actors.Config) *bushes {
	t.Helper()
	n := new(bushes)
	cfg.Invoker = n
	n.rig = newRigWith(t, cfg, grains.New("Bush",
		grains.OnWrite(growTwig, (*bush).grow),
		grains.OnTask(fetchTwig, func(*grains.TaskTurn, twig) (int, error) { return 0, nil },
			func(b *bush, t *grains.Turn, r grains.Result[twig, int]) error {
				_, err := b.grow(t, r.Request)
				return err
			}),
		grains.OnWrite(phoneTwig, func(_ *bush, t *grains.SlowTurn, in twig) (int, error) { return relayTwig.Call(t, t, "desk", in) }),
		grains.OnWrite(relayTwig, func(_ *bush, t *grains.Turn, in twig) (int, error) {
			growTwig.Send(t, in.Ring[0], in)
			return 0, nil
		}),
		grains.OnWrite(fillGate, (*bush).fill),
		grains.OnWrite(passGate, func(b *bush, _ *grains.Turn, _ twig) (int, error) {
			if !b.Open {
				return 0, tooSoon.Refuse("").After(time.Second)
			}
			b.Grown++
			return 0, nil
		}),
		grains.OnWrite(openGate, func(b *bush, t *grains.Turn, other string) (int, error) {
			b.Open = true
			if other != "" {
				openGate.Send(t, other, "")
			}
			return 0, nil
		}),
		grains.OnWrite(joinCrowd, func(_ *bush, t *grains.Turn, by string) (int, error) {
			switch by {
			case "tasks":
				askLimit.Start(t, 0)
			case "reminders":
				passLimit.Send(t, t.Key(), 0, grains.After(time.Millisecond))
			case "slow handlers":
				askSlowly.Send(t, t.Key(), 0)
			default:
				passLimit.Send(t, "limit", 0)
			}
			return 0, nil
		}),
		grains.OnWrite(askSlowly, func(_ *bush, t *grains.SlowTurn, _ int) (int, error) { return passLimit.Call(t, t, "limit", 0) }),
		grains.OnTask(askLimit, func(t *grains.TaskTurn, _ int) (int, error) { return passLimit.Call(t, t, "limit", 0) },
			func(_ *bush, _ *grains.Turn, r grains.Result[int, int]) error { return r.Err }),
		grains.OnWrite(passLimit, func(b *bush, t *grains.Turn, _ int) (int, error) {
			n.tries.Add(1)
			if wait := b.Next.Sub(t.Now()); wait > 0 {
				return 0, tooSoon.Refuse("").After(wait)
			}
			b.Next = t.Now().Truncate(limitPeriod).Add(limitPeriod)
			b.Grown++
			return 0, nil
		}),
		grains.OnRead(showBush, func(b *bush, _ *grains.View, _ int) (bush, error) { return *b, nil })))
	return n
}

func (n *bushes) must(call func(context.Context, handles.Invoker, string, twig) (int, error), key string, in twig) {
	n.t.Helper()
	if _, err := call(n.t.Context(), n, key, in); err != nil {
		n.t.Fatal(err)
	}
}

// wantGrown waits for a while until some grains have taken a number of twigs in order.
func (n *bushes) wantGrown(want int, within time.Duration, keys ...string) {
	n.t.Helper()
	for end := time.Now().Add(within); ; bubble.Pass(time.Second) {
		grown := 0
		for _, key := range keys {
			b, err := showBush.Call(n.t.Context(), n, key, 0)
			if err != nil || b.Late > 0 {
				n.t.Fatalf("%s is %+v: %v", key, b, err)
			}
			grown += b.Grown
		}
		if grown == want {
			return
		}
		if time.Now().After(end) {
			n.t.Fatalf("%d of %d have arrived within %v", grown, want, within)
		}
	}
}

// TestCyclesEndWithoutAStall has jobs that multiply far beyond the limits. None may need the time after which a grain stalls.
func TestCyclesEndWithoutAStall(t *testing.T) {
	t.Parallel()
	for name, job := range map[string]twig{
		"three grains":   {Ring: []string{"a", "b", "c"}, Depth: 5, Fan: 5},
		"one grain":      {Ring: []string{"a"}, Depth: 5, Fan: 5},
		"named messages": {Ring: []string{"a"}, Depth: 5, Fan: 5, By: "name"},
		"calls":          {Ring: []string{"a"}, Depth: 4, Fan: 4, By: "call"},
		"tasks":          {Ring: []string{"a"}, Depth: 3, Fan: 8, By: "task", Pad: strings.Repeat("x", 32<<10)},
	} {
		for on, store := range bushStores {
			bubble.Subtest(t, name+" on "+on, func(t *testing.T) {
				n := newBushes(t, actors.Config{Store: store(), Mail: actors.MailLimits{Backlog: 10, Inbox: 40, Page: 16, Stuck: time.Hour}})
				n.must(growTwig.Call, "a", job)
				want := 0
				for range job.Depth + 1 {
					want = want*job.Fan + 1
				}
				n.wantGrown(want, 30*time.Second, job.Ring...)
			})
		}
	}
}

func TestRecipientThatWaitsForItsSenderStalls(t *testing.T) {
	t.Parallel()
	for on, store := range bushStores {
		bubble.Subtest(t, on, func(t *testing.T) {
			n := newBushes(t, actors.Config{Store: store()})
			n.must(fillGate.Call, "source", twig{Depth: 30, Fan: 100})
			n.wantGrown(3000, 15*time.Second, "gate")
		})
	}
}

// TestPutOffMessagesStayWithinTheBudget restarts a node at which far more than its budget waits behind a "not now".
func TestPutOffMessagesStayWithinTheBudget(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return durableStore() }, func(t *testing.T, store *faultstore.Store) {
		const size, budget, chunks = 20 << 10, 4 << 20, 60
		n := newBushes(t, actors.Config{Store: store, MemoryBudget: budget})
		n.must(fillGate.Call, "source", twig{Depth: chunks, Fan: 10, By: "closed", Pad: strings.Repeat("x", size)})
		bubble.Pass(15 * time.Second)
		n.rt.LosePower()
		bubble.Pass(3 * time.Second)
		listed := n.messages("Bush", "gate")
		if len(listed) == 0 || len(listed)+listed[len(listed)-1].Omitted != 10*chunks {
			t.Fatalf("%d messages are listed", len(listed))
		}
		if len(listed)*size > budget/4 {
			t.Errorf("at least %d messages are in memory", len(listed))
		}
		if _, err := openGate.Call(t.Context(), n, "gate", ""); err != nil {
			t.Fatal(err)
		}
		n.wantGrown(10*chunks, 15*time.Second, "gate")
	})
}

func TestListOfALargeInboxIsShort(t *testing.T) {
	t.Parallel()
	bubble.Run(t, func(*testing.T) *faultstore.Store { return durableStore() }, func(t *testing.T, store *faultstore.Store) {
		const sent = 60
		n := newBushes(t, actors.Config{Store: store})
		for i := range sent {
			n.must(fillGate.Call, fmt.Sprint("source", i), twig{Depth: 1, Fan: 1, By: "closed", Pad: strings.Repeat("x", 100<<10)})
		}
		bubble.Pass(time.Second)
		if listed := n.messages("Bush", "gate"); len(listed) > sent/2 || len(listed)+listed[len(listed)-1].Omitted != sent {
			t.Errorf("%d messages are listed", len(listed))
		}
	})
}

func TestCrowdPassesALimitWithFewTries(t *testing.T) {
	t.Parallel()
	for _, by := range []string{"messages", "tasks", "slow handlers", "reminders"} {
		bubble.Subtest(t, by, func(t *testing.T) {
			const crowd = 150
			key := func(i int) string { return fmt.Sprint("waiter", i) }
			if by == "reminders" {
				key = func(int) string { return "limit" }
			}
			store := durableStore()
			var written atomic.Int64
			store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
				n, _ := inboxChanges(c)
				written.Add(int64(n))
				return c.Do()
			})
			n := newBushes(t, actors.Config{Store: store})
			for i := range crowd {
				if _, err := joinCrowd.Call(t.Context(), n, key(i), by); err != nil {
					t.Fatal(err)
				}
			}
			n.wantGrown(crowd, crowd*limitPeriod*21/20, "limit")
			if tries := n.tries.Load(); tries > 15*crowd || (by == "messages" && written.Load() > crowd) {
				t.Errorf("%d waiters took %d tries, and %d writes of messages", crowd, tries, written.Load())
			}
		})
	}
}

// TestPassCostsTheSameInALargeCrowd counts allocations, so it must not run in parallel.
func TestPassCostsTheSameInALargeCrowd(t *testing.T) {
	allocations := make(map[int]uint64)
	for _, crowd := range []int{200, 1500} {
		bubble.Subtest(t, fmt.Sprint(crowd), func(t *testing.T) {
			n := newBushes(t, actors.Config{Store: durableStore()})
			for i := range crowd {
				if _, err := joinCrowd.Call(t.Context(), n, fmt.Sprint("waiter", i), "messages"); err != nil {
					t.Fatal(err)
				}
			}
			bubble.Pass(10 * limitPeriod)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			bubble.Pass(100 * limitPeriod)
			runtime.ReadMemStats(&after)
			allocations[crowd] = (after.Mallocs - before.Mallocs) / 100
		})
	}
	if few, many := allocations[200], allocations[1500]; many > 3*few {
		t.Errorf("a pass takes %d allocations in a crowd of 200, and %d in one of 1,500", few, many)
	}
}
