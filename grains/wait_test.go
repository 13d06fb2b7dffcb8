package grains_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/storage"
)

const soldOut = failure.Refusal("SOLD_OUT")

type bakery struct {
	Open  bool
	Takes int // counts the turns of takeLoaf that were not undone
}

var (
	loaves   = grains.NewTable[int, bool]("Bakery", "loaves")
	bakeLoaf = grains.Write[int, int]("Bakery", "Bake")
	takeLoaf = grains.Write[time.Duration, int]("Bakery", "Take").Waits()
	// orderLoaf sends takeLoaf as a message.
	orderLoaf  = grains.Write[time.Duration, int]("Bakery", "Order")
	openBakery = grains.Write[int, int]("Bakery", "Open")
	// awaitOpening changes nothing. Its request is the error with which it ends, if any.
	awaitOpening = grains.Write[string, int]("Bakery", "Await").Waits()
	razeBakery   = grains.Write[int, int]("Bakery", "Raze")
	countTakes   = grains.Read[int, int]("Bakery", "Takes")
)

// bakeries declares a kind that counts the runs of the handler of takeLoaf.
func bakeries(runs *atomic.Int32) *grains.Kind {
	return grains.New("Bakery",
		grains.OnWrite(bakeLoaf, func(_ *bakery, t *grains.Turn, n int) (int, error) {
			loaves.Put(t, n, true)
			return 0, nil
		}),
		grains.OnWrite(takeLoaf, func(b *bakery, t *grains.Turn, wait time.Duration) (int, error) {
			runs.Add(1)
			b.Takes++
			for n := range loaves.All(t) {
				loaves.Delete(t, n)
				return n, nil
			}
			return 0, cmp.Or(t.Wait("loaf", wait), error(soldOut))
		}),
		grains.OnWrite(orderLoaf, func(_ *bakery, t *grains.Turn, wait time.Duration) (int, error) {
			takeLoaf.Send(t, t.Key(), wait)
			return 0, nil
		}),
		grains.OnRefusal(takeLoaf, func(b *bakery, _ *grains.Turn, _ grains.Refused[time.Duration]) error {
			b.Takes = -1
			return nil
		}),
		grains.OnWrite(openBakery, func(b *bakery, _ *grains.Turn, _ int) (int, error) {
			b.Open = true
			return 0, nil
		}),
		grains.OnWrite(awaitOpening, func(b *bakery, t *grains.Turn, problem string) (int, error) {
			if !b.Open {
				return 0, t.Wait("door", time.Hour)
			}
			if problem != "" {
				return 0, errors.New(problem)
			}
			return 1, nil
		}),
		grains.OnWrite(razeBakery, func(_ *bakery, t *grains.Turn, _ int) (int, error) {
			t.Purge()
			return 0, nil
		}),
		grains.OnRead(countTakes, func(b *bakery, _ *grains.View, _ int) (int, error) { return b.Takes, nil }),
	).Keeps(loaves)
}

// customer is a call that may be waiting.
type customer struct {
	done  chan struct{}
	leave context.CancelFunc
	got   string
}

// queueUp makes a call on the bakery "b", and returns once it waits or has ended.
func queueUp[Q any](t *testing.T, to handles.Invoker, m grains.WriteMethod[Q, int], in Q) *customer {
	t.Helper()
	ctx, leave := context.WithCancel(t.Context())
	c := &customer{done: make(chan struct{}), leave: leave}
	go func() {
		defer close(c.done)
		n, err := m.Call(ctx, to, "b", in)
		c.got = fmt.Sprint(n)
		if e, ok := errors.AsType[*failure.Error](err); ok {
			c.got = cmp.Or(string(e.Refusal()), e.Reason.String())
		}
	}()
	synctest.Wait()
	return c
}

func wantCustomers(t *testing.T, all []*customer, want ...string) {
	t.Helper()
	synctest.Wait()
	var got []string
	for _, c := range all {
		select {
		case <-c.done:
			got = append(got, c.got)
		default:
			got = append(got, "waits")
		}
	}
	if !slices.Equal(got, want) {
		t.Errorf("the calls have got %q, want %q", got, want)
	}
}

func bake(t *testing.T, to handles.Invoker, n int) {
	t.Helper()
	if _, err := bakeLoaf.Call(t.Context(), to, "b", n); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// inBakeries runs a test on a runtime, and in a test world, where each handler that reads a table runs again
// off the shard.
func inBakeries(t *testing.T, test func(t *testing.T, to handles.Invoker, runs *atomic.Int32)) {
	t.Helper()
	for _, place := range []string{"runtime", "world"} {
		t.Run(place, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				runs := new(atomic.Int32)
				if place == "world" {
					test(t, grainstest.New(t, bakeries(runs)), runs)
				} else {
					test(t, newRig(t, durableStore(), bakeries(runs)), runs)
				}
			})
		})
	}
}

func TestWaitingCallsAreServedInOrder(t *testing.T) {
	t.Parallel()
	inBakeries(t, func(t *testing.T, to handles.Invoker, _ *atomic.Int32) {
		t.Helper()
		var all []*customer
		for range 4 {
			all = append(all, queueUp(t, to, takeLoaf, time.Minute))
		}
		_, _ = openBakery.Call(t.Context(), to, "b", 0) // the first call runs in vain, and keeps its place
		synctest.Wait()
		all[1].leave()
		bake(t, to, 7)
		bake(t, to, 8)
		wantCustomers(t, all, "7", "CANCELED", "8", "waits")
		time.Sleep(59 * time.Second)
		wantCustomers(t, all[3:], "waits")
		time.Sleep(2 * time.Second)
		wantCustomers(t, all[3:], "SOLD_OUT")
		if takes, err := countTakes.Call(t.Context(), to, "b", 0); takes != 2 {
			t.Errorf("%d turns of Take were kept, want 2: %v", takes, err)
		}
	})
}

func TestAChangeDoesNotWakeAllCalls(t *testing.T) {
	t.Parallel()
	inBakeries(t, func(t *testing.T, to handles.Invoker, runs *atomic.Int32) {
		t.Helper()
		for range 50 {
			queueUp(t, to, takeLoaf, time.Hour)
		}
		runs.Store(0)
		_, _ = countTakes.Call(t.Context(), to, "b", 0)
		time.Sleep(time.Second)
		if n := runs.Load(); n != 0 {
			t.Errorf("idle calls have run %d times", n)
		}
		bake(t, to, 1)
		if n := runs.Load(); n < 1 || n > 6 { // a world runs each of at most three turns twice
			t.Errorf("one loaf has caused %d runs", n)
		}
	})
}

func TestACallThatEndsWakesTheNextOfItsLine(t *testing.T) {
	t.Parallel()
	inBakeries(t, func(t *testing.T, to handles.Invoker, _ *atomic.Int32) {
		t.Helper()
		all := []*customer{queueUp(t, to, takeLoaf, time.Hour)}
		for _, problem := range []string{"", "fell", ""} {
			all = append(all, queueUp(t, to, awaitOpening, problem))
		}
		_, _ = openBakery.Call(t.Context(), to, "b", 0)
		wantCustomers(t, all, "waits", "1", "HANDLER_FAILED", "1")
	})
}

func TestRetriesOfAWaitingCallShareOneResult(t *testing.T) {
	t.Parallel()
	inBakeries(t, func(t *testing.T, to handles.Invoker, _ *atomic.Int32) {
		t.Helper()
		keyed := takeLoaf.IdempotencyKey("k")
		var all []*customer
		for _, m := range []grains.WriteMethod[time.Duration, int]{keyed, keyed, keyed, takeLoaf} {
			all = append(all, queueUp(t, to, m, time.Hour))
		}
		all[0].leave()
		synctest.Wait()
		bake(t, to, 7)
		bake(t, to, 8)
		wantCustomers(t, all, "CANCELED", "7", "7", "8")
	})
}

func TestMessagesAndTransactionsWakeButDoNotWait(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := grainstest.New(t, bakeries(new(atomic.Int32)))
		txn := handles.NewTxn(w, "home")
		takeLoaf.In(txn, "b", time.Hour)
		if err := txn.Commit(t.Context()); !errors.Is(err, soldOut) {
			t.Errorf("in a transaction: %v", err)
		}
		_, _ = orderLoaf.Call(t.Context(), w, "b", time.Hour)
		w.Settle()
		if takes, _ := countTakes.Call(t.Context(), w, "b", 0); takes != -1 {
			t.Error("the message was not refused at once")
		}

		all := []*customer{queueUp(t, w, takeLoaf, time.Hour), queueUp(t, w, takeLoaf, time.Hour), queueUp(t, w, takeLoaf, time.Hour)}
		txn = handles.NewTxn(w, "home")
		bakeLoaf.In(txn, "b", 7)
		bakeLoaf.In(txn, "b", 8)
		if err := txn.Commit(t.Context()); err != nil {
			t.Fatal(err)
		}
		w.Advance(59 * time.Minute)
		wantCustomers(t, all, "7", "8", "waits")
		w.Advance(time.Minute)
		wantCustomers(t, all[2:], "SOLD_OUT")
	})
}

func TestAWaitingCallDelaysNeitherAPurgeNorAStop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, durableStore(), bakeries(new(atomic.Int32)))
		all := []*customer{queueUp(t, r, takeLoaf.IdempotencyKey("a"), time.Hour), queueUp(t, r, takeLoaf.IdempotencyKey("b"), time.Hour)}
		if _, err := razeBakery.Call(t.Context(), r, "b", 0); err != nil {
			t.Fatal(err)
		}
		if _, err := bakeLoaf.IdempotencyKey("c").Call(t.Context(), r, "b", 7); err != nil {
			t.Fatal(err)
		}
		wantCustomers(t, all, "7", "waits")
		r.stop()
		wantCustomers(t, all[1:], "STOPPING")
	})
}

// The call that has seen the lost change learns of the failure. The others wait on, or may be repeated.
func TestWaitingCallsSurviveALostCommit(t *testing.T) {
	t.Parallel()
	for _, status := range []storage.Status{storage.Refused, storage.Unclear} {
		synctest.Test(t, func(t *testing.T) {
			var fails atomic.Bool
			r := newRig(t, ruledStore(func() storage.Status {
				if fails.Swap(false) {
					return status
				}
				return storage.Done
			}), bakeries(new(atomic.Int32)))
			all := []*customer{queueUp(t, r, takeLoaf, time.Minute), queueUp(t, r, takeLoaf, time.Minute), queueUp(t, r, takeLoaf, time.Minute)}
			fails.Store(true)
			if _, err := bakeLoaf.Call(t.Context(), r, "b", 7); err == nil {
				t.Fatal("the commit has succeeded")
			}
			time.Sleep(2 * time.Minute)
			for i, c := range all {
				<-c.done
				if c.got == "7" {
					t.Errorf("call %d has got a loaf that was never stored", i)
				}
			}
			late := queueUp(t, r, takeLoaf, time.Minute)
			bake(t, r, 8)
			wantCustomers(t, []*customer{late}, "8")
		})
	}
}

func TestOnlyDeclaredMethodsWait(t *testing.T) {
	t.Parallel()
	undeclared := grains.Write[int, int]("Bakery", "Linger")
	w := grainstest.New(t, grains.New("Bakery", grains.OnWrite(undeclared, func(_ *int, t *grains.Turn, _ int) (int, error) {
		return 0, t.Wait("", time.Hour)
	})))
	_, err := undeclared.Call(t.Context(), w, "b", 0)
	wantFailure(t, err, failure.HandlerFailed, "declared with Waits")

	slow := grains.OnWrite(takeLoaf, func(*int, *grains.SlowTurn, time.Duration) (int, error) { return 0, nil })
	wantInvalidKind(t, grains.New("Bakery", slow), "has a slow handler")
}

func TestNoCallSleepsBehindAnotherCondition(t *testing.T) {
	t.Parallel()
	for _, line := range []string{"", "copied"} {
		synctest.Test(t, func(t *testing.T) {
			buy, never := grains.Write[int, int]("Bakery", "Buy").Waits(), grains.Write[int, int]("Bakery", "Never").Waits()
			r := newRig(t, newStore(), grains.New("Bakery",
				grains.OnWrite(bakeLoaf, func(stock *int, _ *grains.Turn, n int) (int, error) {
					*stock = n
					return 0, nil
				}),
				grains.OnWrite(never, func(_ *int, t *grains.Turn, _ int) (int, error) { return 0, t.Wait(line, time.Hour) }),
				grains.OnWrite(buy, func(stock *int, t *grains.Turn, least int) (int, error) {
					if *stock < least {
						return 0, t.Wait(line, time.Hour)
					}
					*stock = 0
					return least, nil
				})))
			queueUp(t, r, never, 1)
			if line == "" {
				queueUp(t, r, buy, 100)
			}
			var all []*customer
			for i := range 8 {
				all = append(all, queueUp(t, r, buy, i+1))
			}
			want := slices.Repeat([]string{"waits"}, len(all))
			for i := range all { // the calls that compete are served in order
				bake(t, r, 10)
				want[i] = fmt.Sprint(i + 1)
				wantCustomers(t, all, want...)
			}
		})
	}
}
