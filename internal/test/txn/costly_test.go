package txn_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/reach"
)

// The transactions in this file have handlers that must wait for a processor.

// grind and press block their shards for the given time.
var (
	grind = grains.Write[time.Duration, none]("Mill", "Grind")
	press = grains.Write[time.Duration, none]("Press", "Press")
)

// withMills runs a test on a node that knows that grind takes the given time.
func withMills(t *testing.T, took time.Duration, test func(*rig)) {
	t.Helper()
	work := func(runs *int, _ *grains.Turn, d time.Duration) (none, error) {
		<-time.After(d)
		*runs++
		return none{}, nil
	}
	withJoints(t, func(r *rig) {
		for range 300 * time.Millisecond / took {
			if _, err := grind.Call(r.t.Context(), r, bob, took); err != nil {
				r.t.Fatal(err)
			}
		}
		r.slowStore()
		test(r)
	}, accounts(), grains.New("Mill", grains.OnWrite(grind, work)), grains.New("Press", grains.OnWrite(press, work)))
}

// wantFewHolds allows for the rare transaction that keeps losing its grains.
func (r *rig) wantFewHolds() {
	r.t.Helper()
	held, all := r.metric("quern_shard_transactions_with_holds_total"), r.metric("quern_shard_transactions_total")
	if held > all/100 {
		r.t.Errorf("%v of %v transactions have used holds", held, all)
	}
}

// grinding returns the nth of some transactions that all need bob's shard, and have different homes.
func (r *rig) grinding(n int, took time.Duration) *handles.Txn {
	txn := handles.NewTxn(r, []string{ann, cat}[n%2])
	grind.In(txn, bob, took)
	add.In(txn, bob, 1)
	return txn
}

func TestCostlyHandlersNeedNoHolds(t *testing.T) {
	for _, took := range []time.Duration{200 * time.Microsecond, 8 * time.Millisecond} {
		withMills(t, took, func(r *rig) {
			const callers, each = 48, 5
			var all sync.WaitGroup
			for caller := range callers {
				all.Go(func() {
					for range each {
						_, err := grind.Call(r.t.Context(), r, keyIn(uint32(caller%shards), 0), took)
						if err := errors.Join(err, r.grinding(caller, took).Commit(r.t.Context())); err != nil {
							r.t.Error(err)
						}
					}
				})
			}
			all.Wait()
			r.want(balance, map[string]int{bob: callers * each})
			r.wantFewHolds()
		})
	}
}

func TestLongHandlersBlockOnlyTheirOwnShard(t *testing.T) {
	for took, steps := range map[time.Duration]int{30 * time.Millisecond: 1, 5 * time.Millisecond: 30} {
		withMills(t, took, func(r *rig) {
			txn := handles.NewTxn(r, ann)
			for range steps {
				grind.In(txn, bob, took)
			}
			r.commit(txn)
			r.wantHolds(1)
		})
	}
}

// keepCalling makes some callers repeat a call for two seconds, with a pause of a millisecond. No call may take a second.
func (r *rig) keepCalling(all *sync.WaitGroup, callers int, call func() error) {
	until := time.Now().Add(2 * time.Second)
	for range callers {
		all.Go(func() {
			for began := time.Now(); began.Before(until); began = <-time.After(time.Millisecond) {
				if err := call(); err != nil || time.Since(began) > time.Second {
					r.t.Errorf("a call has returned %v after %v", err, time.Since(began))
				}
			}
		})
	}
}

// keepGrinding loads bob with plain calls.
func (r *rig) keepGrinding(all *sync.WaitGroup, took time.Duration) {
	r.keepCalling(all, 2, func() error {
		_, err := grind.Call(r.t.Context(), r, bob, took)
		return err
	})
}

func TestALongHandlerInAnotherShardCausesNoHolds(t *testing.T) {
	const took = 2 * time.Millisecond
	withMills(t, took, func(r *rig) {
		var all sync.WaitGroup
		r.keepGrinding(&all, took)
		r.keepCalling(&all, 4, func() error { return r.grinding(0, took).Commit(r.t.Context()) })
		r.keepCalling(&all, 1, func() error {
			<-time.After(100 * time.Millisecond)
			_, err := press.Call(r.t.Context(), r, cat, 30*time.Millisecond)
			return err
		})
		all.Wait()
		r.wantFewHolds()
	})
}

func TestHoldsDoNotStarveCostlyCalls(t *testing.T) {
	const took = 15 * time.Millisecond
	withMills(t, took, func(r *rig) {
		var all sync.WaitGroup
		r.keepCalling(&all, 4, func() error {
			txn := handles.NewTxn(r, ann)
			grind.In(txn, bob, took)
			return txn.Commit(r.t.Context())
		})
		r.keepGrinding(&all, took)
		all.Wait()
		reach.Want(r.t, r.Metrics(), reach.Holds)
	})
}

// watchCheapCalls makes transactions without costly handlers in bob's shard, which must pass the others.
func (r *rig) watchCheapCalls(during time.Duration) {
	for until := time.Now().Add(during); time.Now().Before(until); <-time.After(50 * time.Millisecond) {
		began := time.Now()
		err := r.transfer(ann, keyIn(1, 1), 0).Commit(r.t.Context())
		if waited := time.Since(began); err != nil || waited > 150*time.Millisecond {
			r.t.Errorf("a cheap transaction has returned %v after %v", err, waited)
			return
		}
	}
}

func TestOtherCallsPassCostlyTransactionsThatWaitedForAHold(t *testing.T) {
	const took = 5 * time.Millisecond
	withMills(t, took, func(r *rig) {
		hold := r.prepare(bob, attempt(1, 1))
		var waiting []chan error
		for n := range 100 {
			waiting = append(waiting, r.startCommit(r.grinding(n, took)))
		}
		go func() { _ = r.finish(bob, hold.GetNumber(), false) }() // the transactions show whether it has ended
		r.watchCheapCalls(time.Second)
		r.wantDone(waiting...)
		r.wantFewHolds()
	})
}

// Three times as many transactions arrive as one shard can run. A plain queue would serve each as its caller gives up.
func TestABacklogOfCostlyTransactionsIsShed(t *testing.T) {
	const took, patience, length = 6 * time.Millisecond, 500 * time.Millisecond, 5 * time.Second
	for name, limit := range map[string]func(context.Context, time.Duration) (context.Context, context.CancelFunc){
		"deadlines": context.WithTimeout,
		"callers that leave": func(ctx context.Context, after time.Duration) (context.Context, context.CancelFunc) {
			ctx, cancel := context.WithCancel(ctx)
			time.AfterFunc(after, cancel)
			return ctx, cancel
		},
	} {
		t.Run(name, func(t *testing.T) {
			withMills(t, took, func(r *rig) {
				var done, shed, unknown atomic.Int64
				var all sync.WaitGroup
				all.Go(func() { r.watchCheapCalls(length) })
				const capacity = int(length / took)
				for n := range 3 * capacity {
					<-time.After(took / 3)
					all.Go(func() {
						ctx, cancel := limit(r.t.Context(), patience)
						defer cancel()
						switch err := r.grinding(n, took).Commit(ctx); {
						case err == nil:
							done.Add(1)
						case errors.Is(err, failure.Overloaded):
							shed.Add(1)
						default:
							unknown.Add(1)
						}
					})
				}
				all.Wait()
				bubble.Pass(time.Second)
				r.t.Logf("%d done, %d shed, %d unknown; the capacity is %d", done.Load(), shed.Load(), unknown.Load(), capacity)
				if int(done.Load()) < capacity*6/10 {
					r.t.Error("too few transactions were answered in time")
				}
				applied, err := balance.Call(r.t.Context(), r, bob, none{})
				if extra := int64(applied) - done.Load(); err != nil || extra < 0 || extra > unknown.Load() {
					r.t.Errorf("%d were applied, %v", applied, err)
				}
				if n := r.metric("quern_shard_queued_calls"); n != 0 {
					r.t.Errorf("%v calls still count as queued", n)
				}
				r.wantFewHolds()
			})
		})
	}
}
