package txn_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
)

// slowCommits makes each commit take 2 ms, without which no two transactions would meet.
func (r *rig) slowCommits() {
	r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
		<-time.After(2 * time.Millisecond)
		return c.Do()
	})
}

// turns returns the number of turns on the node, which include each step of the protocol and each wake-up.
func (r *rig) turns() float64 { return r.metric("quern_shard_turns_total") }

// A crowd returns the home and the grains of its ith transaction.
type crowd func(i int) (home string, keys []string)

// threeOf returns a crowd whose transactions have three of some grains. The first is in the home.
func threeOf(count int) crowd {
	return func(i int) (string, []string) {
		var keys []string
		for _, n := range rand.New(rand.NewPCG(1, uint64(i))).Perm(count)[:3] {
			keys = append(keys, fmt.Sprint("seat", n))
		}
		return keys[0], keys
	}
}

// run commits n transactions of a crowd, each of which adds 1 to its grains.
func (r *rig) run(of crowd, n, atOnce int) {
	var (
		next, failed atomic.Int64
		callers      sync.WaitGroup
	)
	for range atOnce {
		callers.Go(func() {
			for i := int(next.Add(1)); i <= n; i = int(next.Add(1)) {
				home, keys := of(i)
				txn := handles.NewTxn(r, home)
				for _, key := range keys {
					add.In(txn, key, 1)
				}
				if err := txn.Commit(r.t.Context()); err != nil && failed.Add(1) == 1 {
					r.t.Error(err)
				}
			}
		})
	}
	callers.Wait()
	if failed.Load() > 0 {
		r.t.Errorf("%d of %d transactions have failed", failed.Load(), n)
	}
}

// wantAdded checks that the first n transactions of a crowd have each been applied the given number of times.
func (r *rig) wantAdded(of crowd, n, times int) {
	r.t.Helper()
	want := make(map[string]int)
	for i := 1; i <= n; i++ {
		_, keys := of(i)
		for _, key := range keys {
			want[key] += times
		}
	}
	r.want(balance, want)
}

func TestARushDrainsAtFullSpeed(t *testing.T) {
	for name, of := range map[string]crowd{
		"three of twenty": threeOf(20),
		"three of five":   threeOf(5),
		"any home": func(i int) (string, []string) {
			_, keys := threeOf(20)(i)
			return fmt.Sprint("order", i), keys
		},
		"one home": func(i int) (string, []string) {
			_, keys := threeOf(20)(i)
			return ann, append(keys, ann)
		},
		"one grain away": func(i int) (string, []string) {
			own := fmt.Sprint("customer", i)
			return own, []string{own, bob}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inEachWay(t, func(t *testing.T, r *rig) {
				n := tier.Size(250, 3000)
				r.slowCommits()
				measure := func(atOnce int) (turns, seconds float64) {
					before, began := r.turns(), time.Now()
					r.run(of, n, atOnce)
					return (r.turns() - before) / float64(n), time.Since(began).Seconds()
				}
				calmTurns, calmTime := measure(16)
				rushTurns, rushTime := measure(n)
				t.Logf("16 at a time: %.0f turns each, %.1f s; at once: %.0f turns each, %.1f s", calmTurns, calmTime, rushTurns, rushTime)
				if rushTurns > 3*calmTurns || rushTime > 3*calmTime {
					t.Error("the rush takes more than three times the work or the time")
				}
				r.wantAdded(of, n, 2)
			})
		})
	}
}

func TestARushMayExceedTheQueueAndThePatienceOfOtherCalls(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		const n = 1100
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			<-time.After(7 * time.Millisecond)
			return c.Do()
		})
		of := func(i int) (string, []string) {
			if i == n { // this one waits in the grain's own shard
				return bob, []string{bob}
			}
			return ann, []string{bob}
		}
		began := time.Now()
		r.run(of, n, n)
		if took := time.Since(began); took < 10*time.Second {
			t.Errorf("the rush has lasted only %v", took)
		}
		r.want(balance, map[string]int{bob: n})
	})
}

func TestOtherCallsAndMessagesPassARush(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		const n = 200
		r.slowCommits()
		of := func(int) (string, []string) { return ann, []string{cat} }
		rush := start(func() any { r.run(of, n, n); return nil })
		bubble.Pass(20 * time.Millisecond)
		write(r, book, bob, "rent") // sends a note to cat
		write(r, note, cat, none{})
		bubble.Pass(50 * time.Millisecond)
		r.want(notes, map[string]int{cat: 2})
		if done, err := balance.Call(t.Context(), r, cat, none{}); done > n/2 || err != nil {
			t.Errorf("the calls have waited for %d of %d transactions: %v", done, n, err)
		}
		<-rush
	}, bookkeeping())
}

// keepBusy makes some callers run slow handlers on each key, one after the other, until stop is called.
func (r *rig) keepBusy(callers int, each time.Duration, keys ...string) (stop func()) {
	var (
		stopped atomic.Bool
		all     sync.WaitGroup
	)
	for _, key := range keys {
		for range callers {
			all.Go(func() {
				for !stopped.Load() {
					if _, err := nap.Call(r.t.Context(), r, key, each); err != nil {
						r.t.Errorf("a slow call has failed: %v", err)
						return
					}
				}
			})
		}
		bubble.Pass(each / 3) // the handlers of different grains do not end together
	}
	return func() {
		stopped.Store(true)
		all.Wait()
	}
}

func TestATransactionDoesNotStarveBehindSlowHandlers(t *testing.T) {
	for place, keys := range map[string][]string{"away": {bob, cat}, "home and away": {amy, bob}, "home": {ann, amy}} {
		for _, each := range []time.Duration{300 * time.Millisecond, 4 * time.Second} {
			t.Run(fmt.Sprint(place, ", ", each), func(t *testing.T) {
				inEachWay(t, func(t *testing.T, r *rig) {
					r.slowCommits()
					defer r.keepBusy(int(12*time.Second/each), each, keys...)()
					for range 3 {
						ctx, cancel := context.WithTimeout(t.Context(), 5*each)
						if err := r.transfer(keys[0], keys[1], 0).Commit(ctx); err != nil {
							t.Error(err)
						}
						cancel()
					}
				})
			})
		}
	}
}

func TestATransactionDoesNotStarveBehindSlowMessages(t *testing.T) {
	const each, backlog = 300 * time.Millisecond, 200
	flood := grains.Write[none, none]("Account", "Flood")
	withHolds(t, func(t *testing.T, r *rig) {
		r.slowCommits()
		write(r, flood, ann, none{})
		bubble.Pass(time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 5*each)
		defer cancel()
		if err := r.transfer(bob, cat, 0).Commit(ctx); err != nil {
			t.Error(err)
		}
		bubble.Pass(backlog * each)
	}, accounts(grains.OnWrite(flood, func(_ *account, t *grains.Turn, _ none) (none, error) {
		for range backlog {
			nap.Send(t, bob, each)
			nap.Send(t, cat, each+time.Millisecond)
		}
		return none{}, nil
	})))
}

func TestSlowHandlersDoNotSetThePaceOfARush(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		const n = 150
		r.slowCommits()
		defer r.keepBusy(2, 500*time.Millisecond, "seat0")()
		began := time.Now()
		r.run(threeOf(5), n, n)
		if took := time.Since(began); took > 20*time.Second { // one transaction for each handler would take 45 s
			t.Errorf("%d transactions have taken %v", n, took)
		}
		r.wantAdded(threeOf(5), n, 1)
	})
}

// TestASlowRushDoesNotStarveWrites has each transaction hold one grain while it waits for a slow handler of another.
func TestASlowRushDoesNotStarveWrites(t *testing.T) {
	withHolds(t, func(_ *testing.T, r *rig) {
		const n = 24
		r.slowCommits()
		defer r.keepBusy(2, 500*time.Millisecond, bob, cat)()
		r.run(func(int) (string, []string) { return ann, []string{bob, cat} }, n, n)
	})
}

func TestTransactionsDoNotStarveSlowHandlers(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		const n, naps = 300, 5
		r.slowCommits()
		of := func(int) (string, []string) { return ann, []string{bob, cat} }
		stream := start(func() any { r.run(of, n, 16); return nil })
		for range naps {
			write(r, nap, bob, 10*time.Millisecond)
		}
		if done, err := balance.Call(t.Context(), r, bob, none{}); done > n/2 || err != nil {
			t.Errorf("%d slow calls have waited for %d transactions: %v", naps, done, err)
		}
		<-stream
	})
}

// TestACycleThroughAQueueingTryEnds finds both grains busy, so its second try holds the first grain while it waits
// for a slow handler that calls that grain.
func TestACycleThroughAQueueingTryEnds(t *testing.T) {
	first, second := min(bob, cat), max(bob, cat)
	tip := grains.Write[none, none]("Account", "Tip")
	withHolds(t, func(t *testing.T, r *rig) {
		napping := start(func() error { _, err := nap.Call(t.Context(), r, first, 10*time.Millisecond); return err })
		tipping := start(func() error { _, err := tip.Call(t.Context(), r, second, none{}); return err })
		began := time.Now()
		r.commit(r.transfer(first, second, 0))
		if err := errors.Join(<-napping, <-tipping); err != nil || time.Since(began) > 3*time.Second {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	}, accounts(grains.OnWrite(tip, func(_ *account, t *grains.SlowTurn, _ none) (none, error) {
		<-time.After(50 * time.Millisecond)
		_, err := add.Call(t, t, first, 1)
		return none{}, err
	})))
}
