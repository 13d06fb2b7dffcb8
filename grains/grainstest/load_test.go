package grainstest_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestPaymentsUnderLoad repeatedly cuts the power while purses pay each other. The payments use
// immediate, delayed and refused messages, and calls from slow handlers. No money may be lost or
// duplicated.
func TestPaymentsUnderLoad(t *testing.T) {
	t.Parallel()
	const callers, payments, keys = 4, 60, 5
	later, through := grains.Write[payment, int64]("Purse", "PayLater"), grains.Write[payment, int64]("Purse", "PayThrough")
	for seed := range seeds.Each(t, tier.Size(4, 20)) {
		ctx, w := t.Context(), grainstest.New(t, purses(grains.OnRefusal(put, payBack),
			grains.OnWrite(later, func(p *purse, t *grains.Turn, to payment) (int64, error) {
				p.Cents -= to.Cents
				put.Send(t, to.To, to.Cents, grains.After(time.Duration(to.Cents)*time.Minute))
				return p.Cents, nil
			}),
			grains.OnWrite(through, func(p *purse, t *grains.SlowTurn, to payment) (int64, error) {
				if _, err := put.Call(t, t, "shop", to.Cents); err != nil {
					return 0, err
				}
				put.Send(t, "closed", 1)
				p.Cents -= to.Cents + 1
				return p.Cents, nil
			})))
		key := func(n int) string { return fmt.Sprint("purse-", n) }
		var all sync.WaitGroup
		for caller := range callers {
			chance := rand.New(rand.NewPCG(seed, uint64(caller)))
			all.Go(func() {
				for i := range payments {
					from, to := chance.IntN(keys), chance.IntN(keys-1)
					if to >= from {
						to++
					}
					way := []grains.WriteMethod[payment, int64]{pay, later, through}[chance.IntN(3)].IdempotencyKey(fmt.Sprint(caller, "-", i))
					in := payment{key(to), chance.Int64N(100)}
					_, err := way.Call(ctx, w, key(from), in)
					for errors.Is(err, failure.OutcomeUnknown) || errors.Is(err, failure.HandlerFailed) {
						_, err = way.Call(ctx, w, key(from), in)
					}
					if err != nil {
						t.Errorf("seed %d: %v", seed, err)
					}
				}
			})
		}
		chance := rand.New(rand.NewPCG(seed, callers))
		for range 30 {
			if chance.IntN(2) == 0 {
				w.Crash()
			} else {
				w.CrashAt(1 + chance.IntN(10))
			}
			w.Advance(time.Duration(chance.IntN(30)) * time.Minute)
		}
		all.Wait()
		w.CrashAt(0)
		w.Advance(24 * time.Hour)
		w.Crash()
		sum := lookAt(t, w, "shop").Cents
		for n := range keys {
			sum += lookAt(t, w, key(n)).Cents
		}
		if sum != 0 {
			t.Errorf("seed %d: %d cents too many", seed, sum)
		}
	}
}
