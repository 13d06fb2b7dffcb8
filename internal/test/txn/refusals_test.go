package txn_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage"
)

const overLimit = failure.Refusal("OVER_LIMIT")

// admit counts a note if its request is 0, refuses for good if it is negative, and otherwise says "not now".
var admit = grains.Write[time.Duration, none]("Account", "Admit")

func limits() *grains.Kind {
	return accounts(grains.OnWrite(admit, func(a *account, t *grains.Turn, wait time.Duration) (none, error) {
		a.Notes++
		switch {
		case wait < 0:
			return none{}, noFunds
		case wait > 0:
			return none{}, overLimit.Refuse("too many").With("key", t.Key()).After(wait)
		default:
			return none{}, nil
		}
	}))
}

func TestARefusedTransactionHasTheVerdictOfEachCall(t *testing.T) {
	test := func(t *testing.T, to handles.Invoker) {
		t.Helper()
		dan := keyIn(3, 0)
		txn := handles.NewTxn(to, ann).IdempotencyKey("once")
		replies := []grains.Reply[none]{
			admit.In(txn, dan, 0),
			admit.In(txn, bob, time.Second),
			admit.In(txn, ann, 0),
			admit.In(txn, amy, -1),
			admit.In(txn, cat, 0),
			admit.In(txn, cat, 24*time.Hour),
			admit.In(txn, cat, 0),
			admit.In(txn, keyIn(1, 1), time.Minute),
		}
		err := txn.Commit(t.Context())
		wantError(t, err, overLimit, "operations[5]: too many")
		var got []string
		for _, reply := range replies {
			e, _ := errors.AsType[*failure.Error](reply.Verdict())
			if _, valueErr := reply.Value(); valueErr != err { //nolint:errorlint // it must be the same
				t.Errorf("Value returns %v", valueErr)
			}
			if e == nil {
				got = append(got, "passed")
			} else {
				got = append(got, fmt.Sprint(string(e.Refusal()), " ", e.RetryAfter, " ", e.Details(), " ", e.Message))
			}
		}
		want := []string{
			"passed", "OVER_LIMIT 1s map[key:" + bob + "] ", "passed", "NO_FUNDS 0s map[] ", "passed",
			"OVER_LIMIT 24h0m0s map[key:" + cat + "] ",
			"OVER_LIMIT 24h0m0s map[key:" + cat + "] operations[5]: too many", // it has not run
			"OVER_LIMIT 1m0s map[key:" + keyIn(1, 1) + "] ",
		}
		if !slices.Equal(got, want) {
			t.Errorf("the verdicts are\n%q, want\n%q", got, want)
		}

		retry := handles.NewTxn(to, ann).IdempotencyKey("once") // nothing is stored under the key
		passed := admit.In(retry, dan, 0)
		if err := errors.Join(retry.Commit(t.Context()), passed.Verdict()); err != nil {
			t.Fatal(err)
		}
		for key, want := range map[string]int{dan: 1, ann: 0, bob: 0, cat: 0} {
			if n, err := notes.Call(t.Context(), to, key, none{}); n != want || err != nil {
				t.Errorf("%s has %d notes, %v; want %d", key, n, err, want)
			}
		}
	}
	inEachWay(t, func(t *testing.T, r *rig) { test(t, r) }, limits())
	t.Run("world", func(t *testing.T) { test(t, grainstest.New(t, limits())) })
}

// After bob has refused instead of taking a hold, the grains of the home still need their inbox and their entries.
func TestVerdictsAreWorthReadsOfTheStore(t *testing.T) {
	quota := grains.Write[int, none]("Account", "Quota")
	kind := func() *grains.Kind {
		return accounts(onTell,
			grains.OnWrite(told, func(*account, *grains.Turn, none) (none, error) { return none{}, nil }),
			grains.OnWrite(fillRows, func(_ *account, t *grains.Turn, _ none) (none, error) {
				for i := range tableRows {
					rows.Put(t, i, row{Count: i})
				}
				return none{}, nil
			}),
			grains.OnWrite(quota, func(_ *account, t *grains.Turn, key int) (none, error) {
				r, _ := rows.Get(t, key)
				return none{}, overLimit.Refuse("too many").After(time.Duration(1+r.Count) * time.Second)
			}),
		).Keeps(rows)
	}
	for name, busy := range map[string]bool{"idle": false, "busy": true} {
		t.Run(name, func(t *testing.T) {
			withHolds(t, func(t *testing.T, r *rig) {
				ava := keyIn(0, 2)
				write(r, fillRows, amy, none{})
				write(r, fillRows, ava, none{})
				r.deploy(kind())
				r.delayReads(1, 100*time.Millisecond)

				txn := handles.NewTxn(r, ann)
				quota.In(txn, bob, 0)
				sends := tell.In(txn, ann, none{})
				quota.In(txn, amy, 999)
				last := tell.In(txn, ava, none{})
				done := r.startCommit(txn)
				if busy { // while bob is being asked
					go write(r, nap, ava, time.Second)
					defer bubble.Pass(time.Minute)
				}
				e, _ := errors.AsType[*failure.Error](<-done)
				if !e.NotNow() || e.RetryAfter != 1000*time.Second {
					t.Errorf("got %v, want the refusal of amy", e)
				}
				if sends.Verdict() != nil || (last.Verdict() != nil) != busy {
					t.Errorf("the calls that send have the verdicts %v and %v", sends.Verdict(), last.Verdict())
				}
			}, kind())
		})
	}
}

// countCommits counts the commits of all shards from now on, and gives the first one a verdict.
func (r *rig) countCommits(first storage.Status) *atomic.Int32 {
	n := new(atomic.Int32)
	r.Store.OnBatch(func(storage.Batch) (storage.Status, bool) {
		if n.Add(1) == 1 {
			return first, first == storage.Done
		}
		return storage.Done, true
	})
	return n
}

func TestARefusalThatIsNotStoredTakesNoCommit(t *testing.T) {
	withJoints(t, func(r *rig) {
		r.add(ann, 10)
		bubble.Pass(time.Second)
		commits := r.countCommits(storage.Done)
		release := r.Store.HoldCommits()
		defer release()
		wantError(r.t, r.transfer(bob, ann, 1).Commit(r.t.Context()), noFunds, "")
		txn := r.transfer(ann, bob, 1).IdempotencyKey("once")
		admit.In(txn, cat, time.Second)
		wantError(r.t, txn.Commit(r.t.Context()), overLimit, "")
		release()
		bubble.Pass(time.Second)
		if n := commits.Load(); n != 0 {
			r.t.Errorf("the refusals have taken %v commits", n)
		}
	}, limits())
}

// The transaction is refused because of a withdrawal that is not durable yet.
func TestARefusalWaitsForTheStatesThatItHasSeen(t *testing.T) {
	for _, key := range []string{amy, bob} {
		for _, verdict := range []storage.Status{storage.Done, storage.Refused} {
			t.Run(fmt.Sprint(key, " ", verdict), func(t *testing.T) {
				withJoints(t, func(r *rig) {
					r.add(key, 5)
					r.want(balance, map[string]int{cat: 0})
					bubble.Pass(time.Second)
					commits := r.countCommits(verdict)
					release := r.Store.HoldCommits()
					withdrawal := r.startAdd(key, -5)
					done := r.startCommit(r.transfer(key, cat, 5))
					if len(done) > 0 {
						r.t.Error("the refusal has arrived before the commit")
					}
					release()
					if <-withdrawal != nil {
						r.wantDone(done)
						r.want(balance, map[string]int{key: 0, cat: 5})
						return
					}
					wantError(r.t, <-done, noFunds, "")
					bubble.Pass(time.Second)
					if n := commits.Load(); n != 1 {
						r.t.Errorf("there were %v commits, want only the withdrawal's", n)
					}
				})
			})
		}
	}
}
