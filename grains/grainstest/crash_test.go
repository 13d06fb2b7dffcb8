package grainstest_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
)

// TestCrash cuts the power at the first commit, then repeats the test with a power failure at the
// second commit, and so on. Acknowledged writes must survive, and a write that is retried with its
// idempotency key must be applied once.
func TestCrash(t *testing.T) {
	t.Parallel()
	ctx, w := t.Context(), grainstest.New(t, accounts(new([]string)))
	want := int64(0)
	for commit := range 12 {
		w.CrashAt(commit + 1)
		for i := range 10 {
			_, err := deposit.Call(ctx, w, "alice", 1)
			if unknown := errors.Is(err, failure.OutcomeUnknown); unknown != (i == commit) || err != nil && !unknown {
				t.Errorf("deposit %d with a crash at %d: %v", i, commit, err)
			}
			want++ // the commit was durable
		}
		if commit%3 == 0 {
			w.Crash()
		}
		if n, err := get.Call(ctx, w, "alice", ""); n != want || err != nil {
			t.Fatalf("%d, %v after a crash at commit %d; want %d", n, err, commit, want)
		}
	}
}

// TestCrashUnderLoad repeatedly cuts the power while several callers add to the same accounts. The
// callers retry calls with an unknown outcome, and each call must be applied once.
func TestCrashUnderLoad(t *testing.T) {
	t.Parallel()
	const callers, adds, keys = 4, 50, 3
	for seed := range seeds.Each(t, tier.Size(4, 20)) {
		ctx, w := t.Context(), grainstest.New(t, accounts(new([]string)))
		random := rand.New(rand.NewPCG(seed, 0))
		var plain, acked [keys]atomic.Int64 // calls without an idempotency key: started, and acknowledged
		var all sync.WaitGroup
		for caller := range callers {
			all.Go(func() {
				for i := range adds {
					key := (caller + i) % keys
					once := deposit.IdempotencyKey(fmt.Sprint(caller, "-", i))
					for _, err := once.Call(ctx, w, strconv.Itoa(key), 1000); err != nil; _, err = once.Call(ctx, w, strconv.Itoa(key), 1000) {
						if !errors.Is(err, failure.OutcomeUnknown) {
							t.Errorf("seed %d: %v", seed, err)
							return
						}
					}
					plain[key].Add(1)
					if _, err := deposit.Call(ctx, w, strconv.Itoa(key), 1); err == nil {
						acked[key].Add(1)
					}
				}
			})
		}
		for range 20 {
			if random.IntN(2) == 0 {
				w.Crash()
			} else {
				w.CrashAt(1 + random.IntN(10))
			}
			w.Settle()
		}
		all.Wait()
		w.CrashAt(0)
		w.Crash()
		sum := int64(0)
		for key := range keys {
			n, err := get.Call(ctx, w, strconv.Itoa(key), "")
			if n%1000 < acked[key].Load() || n%1000 > plain[key].Load() || err != nil {
				t.Errorf("seed %d: %d, %v; %d without an idempotency key were acknowledged, of %d", seed, n, err, acked[key].Load(), plain[key].Load())
			}
			sum += n / 1000
		}
		if sum != callers*adds {
			t.Errorf("seed %d: %d deposits count, want %d", seed, sum, callers*adds)
		}
	}
}

// TestCrashWhileTimePasses checks that timers fire at the right time, no matter at which commit
// the power fails.
func TestCrashWhileTimePasses(t *testing.T) {
	t.Parallel()
	const counters = 20
	ctx, w := t.Context(), grainstest.New(t)
	for commit := range counters + 5 {
		for i := range counters {
			c := handles.NewCounter(w, strconv.Itoa(i))
			if _, err := c.Set(ctx, 1); err != nil {
				t.Fatal(err)
			}
			if _, err := c.Expire(ctx, time.Duration(i+1)*time.Hour); err != nil {
				t.Fatal(err)
			}
		}
		w.CrashAt(commit + 1)
		w.Advance(counters / 2 * time.Hour)
		for i := range counters {
			if n, err := handles.NewCounter(w, strconv.Itoa(i)).Get(ctx); n != int64(i/(counters/2)) || err != nil {
				t.Errorf("crash at %d: counter %d is %d, %v", commit, i, n, err)
			}
		}
		w.CrashAt(0)
		w.Advance(counters * time.Hour)
	}
}

// TestCrashDuringAHandler checks that a slow handler that is interrupted by a power failure
// changes nothing. A retry of the call runs the handler again with the same ID.
func TestCrashDuringAHandler(t *testing.T) {
	t.Parallel()
	var (
		w      *grainstest.World
		ids    []string
		charge = grains.Write[int64, int64]("Account", "Charge")
	)
	w = grainstest.New(t, grains.New("Account", grains.OnWrite(charge, func(a *account, t *grains.SlowTurn, cents int64) (int64, error) {
		if ids = append(ids, t.ID()); len(ids) == 1 {
			w.Crash()
			<-t.Done() // the crash cancels the handler's context
		}
		a.Balance += cents
		return a.Balance, nil
	})))
	once := charge.IdempotencyKey("order-17")
	if _, err := once.Call(t.Context(), w, "alice", 5); !errors.Is(err, failure.OutcomeUnknown) {
		t.Errorf("the call that met the crash: %v", err)
	}
	if n, err := once.Call(t.Context(), w, "alice", 5); n != 5 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
	w.Settle()
	if len(ids) != 3 || len(slices.Compact(ids)) != 1 { // grainstest ran the retry twice
		t.Errorf("the handler ran as %q", ids)
	}
}
