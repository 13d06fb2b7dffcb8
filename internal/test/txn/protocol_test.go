package txn_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/op"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// Each test in this file refutes a protocol that lacks one of its rules.

const (
	held     = quernv1.HoldStatus_HOLD_STATUS_HELD
	conflict = quernv1.HoldStatus_HOLD_STATUS_CONFLICT
	commits  = quernv1.HoldStatus_HOLD_STATUS_COMMIT
	aborts   = quernv1.HoldStatus_HOLD_STATUS_ABORT
)

// send sends a step of the protocol, as another node would.
func (r *rig) send(in *quernv1.HoldRequest) (*quernv1.HoldResponse, error) {
	out := new(quernv1.HoldResponse)
	if err := r.Invoke(r.t.Context(), &handles.Operation{Method: op.Hold, Key: in.GetKey(), Request: in, Reply: out}); err != nil {
		return nil, err
	}
	return out, nil
}

// prepare asks for a hold that adds 1 to an account.
func (r *rig) prepare(key string, by *storev1.Attempt) *quernv1.HoldResponse {
	call := &quernv1.TransactionCall{Kind: "Account", Key: key, Method: "Add", Json: "1"}
	txn, _ := proto.Marshal(&quernv1.TransactionServiceCommitRequest{
		Operations: []*quernv1.TransactionOperation{{Operation: &quernv1.TransactionOperation_Call{Call: call}}},
	})
	step := &quernv1.HoldPrepare{Attempt: by, Transaction: txn, Id: "id", Steps: []uint32{0}}
	out, err := r.send(&quernv1.HoldRequest{Kind: "Account", Key: key, Step: &quernv1.HoldRequest_Prepare{Prepare: step}})
	if err != nil {
		r.t.Error(err)
	}
	return out
}

func (r *rig) finish(key string, number uint64, commit bool) error {
	step := &quernv1.HoldRequest_Finish{Finish: &quernv1.HoldFinish{Number: number, Commit: commit}}
	_, err := r.send(&quernv1.HoldRequest{Kind: "Account", Key: key, Step: step})
	return err
}

func (r *rig) outcome(d *storev1.Decision) (quernv1.HoldStatus, error) {
	out, err := r.send(&quernv1.HoldRequest{Key: ann, Step: &quernv1.HoldRequest_Outcome{Outcome: d}})
	return out.GetStatus(), err
}

// decisions returns the decisions that ann's shard has stored.
func (r *rig) decisions() []*storev1.Decision {
	var all storev1.Decisions
	if err := proto.Unmarshal(r.stored(0, []byte{'d'}), &all); err != nil {
		r.t.Fatal(err)
	}
	return all.GetDecisions()
}

func attempt(number uint64, began int64) *storev1.Attempt {
	return &storev1.Attempt{Home: ann, Number: number, BeganMs: began}
}

func TestReadsWaitForAHold(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		hold := r.prepare(bob, attempt(1, 1))
		read := start(func() int {
			n, err := balance.Call(t.Context(), r, bob, none{})
			if err != nil {
				t.Error(err)
			}
			return n
		})
		if err := r.finish(bob, hold.GetNumber(), true); err != nil {
			t.Fatal(err)
		}
		if n := <-read; n != 1 {
			t.Errorf("a read during the hold has returned %d, want 1", n)
		}
	})
}

func TestAGrainThatIsOnlyReadIsHeld(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.delayReads(2, 100*time.Millisecond)
		txn := handles.NewTxn(r, ann)
		first, second := balance.In(txn, bob, none{}), balance.In(txn, ann, none{})
		balance.In(txn, cat, none{})
		audit := start(func() error { return txn.Commit(t.Context()) })
		r.add(bob, 1)
		r.add(ann, 1) // after bob's
		if err := <-audit; err != nil {
			t.Fatal(err)
		}
		b, _ := first.Value()
		if a, _ := second.Value(); a > b {
			t.Error("the transaction has seen the second write, but not the first")
		}
	})
}

func TestAHoldIsDurableBeforeItCounts(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.add(ann, 10)
		r.refuseShard(1, 0)
		wantError(t, r.transfer(ann, bob, 3).Commit(t.Context()), failure.Overloaded, "the store refused")
		r.deploy()
		r.want(balance, map[string]int{ann: 10, bob: 0})
	})
}

func TestARetryThatOvertakesIsAppliedOnce(t *testing.T) {
	inEachWay(t, func(t *testing.T, r *rig) {
		r.add(bob, 10)
		release := r.Store.HoldCommits()
		commit := func() error { return r.transfer(bob, cat, 3).IdempotencyKey("once").Commit(t.Context()) }
		first, second := start(commit), start(commit)
		release()
		if err := errors.Join(<-first, <-second); err != nil {
			t.Fatal(err)
		}
		r.want(balance, map[string]int{bob: 7, cat: 3})
	})
}

func TestADecisionCommitsOnlyItsOwnHolds(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.add(ann, 10)
		r.refuseShard(1, 1)
		r.commit(r.transfer(ann, bob, 3))
		d := r.decisions()[0]
		if got, err := r.outcome(d); got != commits {
			t.Errorf("the listed hold gets %v, %v", got, err)
		}
		d.GetHolds()[0].Number++
		if got, err := r.outcome(d); got != aborts {
			t.Errorf("a second hold of the same attempt gets %v, %v", got, err)
		}
	})
}

func TestFinishEndsOnlyItsOwnHold(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		hold := r.prepare(bob, attempt(1, 1))
		if err := r.finish(bob, hold.GetNumber()-1, true); err != nil {
			t.Fatal(err)
		}
		r.want(balance, map[string]int{bob: 0})
	})
}

func TestNoHoldCommitsBeforeTheDecisionIsDurable(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.add(ann, 10)
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			return c.Decide(func(b storage.Batch) (storage.Status, bool) {
				if b.Shard != 0 {
					return storage.Done, true
				}
				<-time.After(time.Second) // the hold asks meanwhile
				return storage.Refused, false
			})
		})
		wantError(t, r.transfer(ann, bob, 3).Commit(t.Context()), failure.Overloaded, "the store refused")
		r.want(balance, map[string]int{ann: 10, bob: 0})
	})
}

func TestADecisionStaysUntilItsHoldsHaveEndedDurably(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.add(ann, 10)
		r.refuseShard(1, 1)
		r.commit(r.transfer(ann, bob, 3))
		bubble.Pass(5 * time.Second)
		if len(r.decisions()) == 0 {
			t.Error("the decision is gone, although its hold cannot end")
		}
		r.deploy()
		bubble.Pass(5 * time.Second)
		if left := r.decisions(); len(left) > 0 { // without any call that loads bob
			t.Errorf("the decisions %v are still stored", left)
		}
		r.want(balance, map[string]int{ann: 7, bob: 3})
	})
}

func TestAForgottenHoldAsksItsHome(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.prepare(bob, attempt(1, 1))
		began := time.Now()
		r.want(balance, map[string]int{bob: 0})
		if took := time.Since(began); took > time.Second {
			t.Errorf("the hold has lasted %v", took)
		}
	})
}

func TestTheHoldsOfARunningAttemptAreNotAborted(t *testing.T) {
	withHolds(t, func(_ *testing.T, r *rig) {
		r.add(bob, 10)
		r.delayReads(2, 900*time.Millisecond)
		r.commit(r.transfer(bob, cat, 3))
		r.want(balance, map[string]int{bob: 7, cat: 3})
	})
}

func TestAFormerOwnerGivesNoAnswer(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		const ofLaterEpoch = 1 << 62
		_, err := r.outcome(&storev1.Decision{Attempt: ofLaterEpoch})
		wantError(t, err, failure.NotOwner, "")
		wantError(t, r.finish(bob, ofLaterEpoch, true), failure.NotOwner, "")
	})
}

func TestATryThatMayHaveOtherHoldsDoesNotWait(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.prepare(bob, attempt(2, 5))
		for _, by := range []*storev1.Attempt{attempt(1, 4), attempt(3, 6)} {
			if got := r.prepare(bob, by).GetStatus(); got != conflict {
				t.Errorf("the try %v gets %v", by, got)
			}
		}
	})
}

// While a transfer gets its hold, a transaction of another home takes the grain in the transfer's home. That grain sorts
// before the held one, so the transfer must give up its hold instead of waiting with it.
func TestAnAttemptThatItsHomeAbortsIsCounted(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		const payee = 1
		to := keyIn(payee, 0)
		for n := 1; to < ann; n++ {
			to = keyIn(payee, n)
		}
		r.add(ann, 10)
		r.delayReads(payee, 100*time.Millisecond)
		transfer := start(func() error { return r.transfer(ann, to, 1).Commit(t.Context()) })
		hold := r.prepare(ann, &storev1.Attempt{Home: cat, Number: 1, BeganMs: 1})
		bubble.Pass(500 * time.Millisecond)
		if err := r.finish(ann, hold.GetNumber(), false); err != nil {
			t.Fatal(err)
		}
		if err := <-transfer; err != nil {
			t.Fatal(err)
		}
		r.want(balance, map[string]int{ann: 9, to: 1})
		if got := r.Metrics().GetOrCreateGauge("quern_shard_transaction_retries_total", nil).Get(); got != 1 {
			t.Errorf("%v retries are counted, want 1", got)
		}
	})
}

// TestPowerFailure cuts the power after each number of batches in turn.
func TestPowerFailure(t *testing.T) {
	for cut, reached := 0, true; reached; cut++ {
		withHolds(t, func(t *testing.T, r *rig) {
			r.add(ann, 10)
			r.add(bob, 10)
			commit := func() error {
				txn := r.transfer(ann, cat, 3).IdempotencyKey("once")
				add.In(txn, bob, -5)
				txn.CounterAdd(keyIn(3, 0), 5)
				return txn.Commit(t.Context())
			}
			left := cut
			r.Store.OnBatch(func(storage.Batch) (storage.Status, bool) {
				left--
				if left >= 0 {
					return storage.Done, true
				}
				return storage.Unclear, false
			})
			err := commit()
			bubble.Pass(3 * time.Second)
			r.deploy()
			reached = left < 0
			check := func(applied int) {
				r.want(balance, map[string]int{ann: 10 - 3*applied, bob: 10 - 5*applied, cat: 3 * applied})
				if n, err := handles.NewCounter(r, keyIn(3, 0)).Get(t.Context()); n != int64(5*applied) || err != nil {
					t.Errorf("after %d batches, the counter is %d, %v", cut, n, err)
				}
			}
			if n, _ := balance.Call(t.Context(), r, cat, none{}); n == 0 && err != nil {
				check(0)
			} else {
				check(1)
			}
			if err := commit(); err != nil {
				t.Fatal(err)
			}
			check(1)
		})
	}
}

// TestContention has every transaction touch most of a few grains, from any home.
func TestContention(t *testing.T) {
	inEachWay(t, func(t *testing.T, r *rig) {
		keys := []string{ann, amy, bob, cat, keyIn(3, 0)}
		for _, key := range keys {
			r.add(key, 1000)
		}
		r.Store.OnCommit(func(c faultstore.Commit) []storage.Verdict {
			<-time.After(2 * time.Millisecond)
			return c.Do()
		})
		var workers sync.WaitGroup
		for worker := range uint64(32) {
			random := rand.New(rand.NewPCG(1, worker))
			workers.Go(func() {
				for range 15 {
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
					if err := shuffleMoney(ctx, r, keys, random); err != nil {
						t.Error(err)
					}
					cancel()
				}
			})
		}
		workers.Wait()
	})
}

// shuffleMoney moves money among three accounts, or checks the total of all.
func shuffleMoney(ctx context.Context, r *rig, keys []string, random *rand.Rand) error {
	txn := handles.NewTxn(r, keys[random.IntN(len(keys))])
	if order := random.Perm(len(keys)); random.IntN(4) > 0 {
		add.In(txn, keys[order[0]], -2)
		add.In(txn, keys[order[1]], 1)
		add.In(txn, keys[order[2]], 1)
		return txn.Commit(ctx)
	}
	var replies []func() (int, error)
	for _, key := range keys {
		replies = append(replies, balance.In(txn, key, none{}).Value)
	}
	if err := txn.Commit(ctx); err != nil {
		return err
	}
	total := 0
	for _, reply := range replies {
		n, _ := reply()
		total += n
	}
	if total != 1000*len(keys) {
		return fmt.Errorf("the total is %d", total)
	}
	return nil
}
