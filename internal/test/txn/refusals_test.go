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
