package node_test

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// A ledger records the messages that a grain has sent and received. The numbers of each sender's
// messages are kept in order.
type ledger struct {
	Sent int
	Got  map[string][]int
}

type order struct {
	To     string
	Number int
	After  time.Duration
}

type note struct {
	From   string
	Number int
}

var (
	tell  = grains.Write[order, struct{}]("Ledger", "Tell")
	hear  = grains.Write[note, struct{}]("Ledger", "Hear")
	heard = grains.Read[struct{}, ledger]("Ledger", "Heard")
)

func ledgers() *grains.Kind {
	return grains.New("Ledger",
		grains.OnWrite(tell, func(l *ledger, t *grains.Turn, o order) (struct{}, error) {
			l.Sent++
			if o.After > 0 {
				hear.Send(t, o.To, note{t.Key(), o.Number}, grains.After(o.After))
			} else {
				hear.Send(t, o.To, note{t.Key(), o.Number})
			}
			return struct{}{}, nil
		}),
		grains.OnWrite(hear, func(l *ledger, _ *grains.Turn, n note) (struct{}, error) {
			if l.Got == nil {
				l.Got = make(map[string][]int)
			}
			l.Got[n.From] = append(l.Got[n.From], n.Number)
			return struct{}{}, nil
		}),
		grains.OnRead(heard, func(l *ledger, _ *grains.View, _ struct{}) (ledger, error) { return *l, nil }),
	)
}

// TestMessagesBetweenShards checks that messages from one grain to another arrive exactly once and
// in order, despite repeated power failures at arbitrary commits, a slow disk and clock jumps.
func TestMessagesBetweenShards(t *testing.T) {
	t.Parallel()
	const grainCount, calls = 6, 60
	for seed := range seeds.Each(t, tier.Size(4, 32)) {
		random := rand.New(rand.NewPCG(seed, 1))
		n, err := node.OpenSimulated(t.Context(), node.Config{Kinds: []*grains.Kind{ledgers()}, Shards: 4, Logger: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		key := func(i int) string { return fmt.Sprint("ledger-", i%grainCount) }
		var all sync.WaitGroup
		for i := range grainCount {
			all.Go(func() {
				for c := range calls {
					o := order{To: key(i + c), Number: c}
					once := tell.IdempotencyKey(fmt.Sprint(key(i), "-", c))
					for _, err := once.Call(t.Context(), n, key(i), o); err != nil; _, err = once.Call(t.Context(), n, key(i), o) {
						if e, ok := err.(*failure.Error); !ok || e.Reason != failure.OutcomeUnknown && !e.Retryable() {
							t.Errorf("seed %d: %v", seed, err)
							return
						}
					}
				}
			})
		}
		for range 30 {
			if random.IntN(3) == 0 {
				n.Crash()
			} else {
				n.CrashAt(1 + random.IntN(15))
			}
			n.Late(time.Duration(random.IntN(3)) * time.Millisecond)
			if err := n.Advance(t.Context(), time.Duration(random.IntN(2))*time.Hour); err != nil {
				t.Fatal(err)
			}
		}
		all.Wait()
		n.CrashAt(0)
		n.Late(0)
		if err := n.Advance(t.Context(), time.Minute); err != nil {
			t.Fatal(err)
		}
		got := 0
		for i := range grainCount {
			l, err := heard.Call(t.Context(), n, key(i), struct{}{})
			if err != nil {
				t.Fatal(err)
			}
			for from, numbers := range l.Got {
				got += len(numbers)
				for k := range len(numbers) - 1 {
					if numbers[k] >= numbers[k+1] {
						t.Errorf("seed %d: %s heard from %s: %v", seed, key(i), from, numbers)
						break
					}
				}
			}
		}
		if got != grainCount*calls {
			t.Errorf("seed %d: %d messages have arrived, want %d", seed, got, grainCount*calls)
		}
		if err := n.Close(context.WithoutCancel(t.Context())); err != nil {
			t.Error(err)
		}
	}
}
