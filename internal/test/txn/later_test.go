package txn_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The effects of a hold or of a slow handler are applied some time after the handler has begun. They must
// not reach what has happened in between.

var errBroken = errors.New("broken")

var (
	// pay sends 100 to the given account.
	pay = grains.Write[string, none]("Account", "Pay")
	// erase purges its grain, and eraseSlowly does so after the given time.
	erase       = grains.Write[none, none]("Account", "Erase")
	eraseSlowly = grains.Write[time.Duration, none]("Account", "EraseSlowly")
)

func payments(parts ...grains.Part[account]) *grains.Kind {
	return accounts(append(parts,
		grains.OnWrite(pay, func(_ *account, t *grains.Turn, to string) (none, error) {
			add.Send(t, to, 100)
			return none{}, nil
		}),
		grains.OnWrite(erase, func(_ *account, t *grains.Turn, _ none) (none, error) {
			t.Purge()
			return none{}, nil
		}),
		grains.OnWrite(eraseSlowly, func(_ *account, t *grains.SlowTurn, d time.Duration) (none, error) {
			t.Purge()
			<-time.After(d)
			return none{}, nil
		}))...)
}

// write makes a call that must succeed.
func write[Q, A any](r *rig, m grains.WriteMethod[Q, A], key string, in Q) {
	r.t.Helper()
	if _, err := m.Call(r.t.Context(), r, key, in); err != nil {
		r.t.Fatal(err)
	}
}

// hold gives an account a hold for a call without a request, and returns the function that commits it. The
// home does not know the hold, and cannot abort it before that function is called.
func (r *rig) hold(key, method string) (commit func()) {
	call := &quernv1.TransactionCall{Kind: "Account", Key: key, Method: method, Json: "{}"}
	txn, _ := proto.Marshal(&quernv1.TransactionServiceCommitRequest{
		Operations: []*quernv1.TransactionOperation{{Operation: &quernv1.TransactionOperation_Call{Call: call}}},
	})
	const laterEpoch = 1 << 62
	step := &quernv1.HoldPrepare{Attempt: attempt(laterEpoch, 1), Transaction: txn, Id: "id", Steps: []uint32{0}}
	out, err := r.send(&quernv1.HoldRequest{Kind: "Account", Key: key, Step: &quernv1.HoldRequest_Prepare{Prepare: step}})
	if err != nil || out.GetStatus() != held {
		r.t.Fatal(out, err)
	}
	return func() {
		if err := r.finish(key, out.GetNumber(), true); err != nil {
			r.t.Fatal(err)
		}
	}
}

func TestAHeldPurgeSparesLaterMessages(t *testing.T) {
	for name, restarts := range map[string]bool{"in memory": false, "after a restart": true} {
		t.Run(name, func(t *testing.T) {
			withHolds(t, func(_ *testing.T, r *rig) {
				r.add(bob, 7)
				commit := r.hold(bob, "Erase")
				write(r, pay, ann, bob)
				bubble.Pass(time.Second)
				if restarts {
					r.deploy(payments())
				}
				commit()
				bubble.Pass(time.Second)
				r.want(balance, map[string]int{bob: 100})
			}, payments())
		})
	}
}

func TestAPurgeSparesTheMessagesOfItsTransaction(t *testing.T) {
	atHomeAndAway(t, func(r *rig, key string) {
		r.deploy(payments())
		for _, payer := range []string{keyIn(0, 2), key} {
			r.add(key, 7)
			txn := handles.NewTxn(r, ann)
			pay.In(txn, payer, key)
			erase.In(txn, key, none{})
			pay.In(txn, payer, key)
			r.commit(txn)
			bubble.Pass(time.Second)
			r.want(balance, map[string]int{key: 200})
		}
	})
}

func TestASlowPurgeSparesLaterMessages(t *testing.T) {
	withHolds(t, func(t *testing.T, r *rig) {
		r.add(bob, 7)
		erasing := start(func() error {
			_, err := eraseSlowly.Call(t.Context(), r, bob, time.Second)
			return err
		})
		write(r, pay, ann, bob)
		if err := <-erasing; err != nil {
			t.Fatal(err)
		}
		bubble.Pass(time.Second)
		r.want(balance, map[string]int{bob: 100})
	}, payments())
}

func TestAHeldPurgeDropsEarlierMessages(t *testing.T) {
	var broken atomic.Bool
	fragile := grains.Write[none, none]("Account", "Fragile")
	poke := grains.Write[string, none]("Account", "Poke")
	withHolds(t, func(_ *testing.T, r *rig) {
		broken.Store(true)
		write(r, poke, ann, bob)
		bubble.Pass(time.Second)
		r.hold(bob, "Erase")()
		broken.Store(false)
		bubble.Pass(time.Minute)
		r.want(notes, map[string]int{bob: 0})
	}, payments(
		grains.OnWrite(poke, func(_ *account, t *grains.Turn, to string) (none, error) {
			fragile.Send(t, to, none{})
			return none{}, nil
		}),
		grains.OnWrite(fragile, func(a *account, _ *grains.Turn, _ none) (none, error) {
			if broken.Load() {
				return none{}, errBroken
			}
			a.Notes++
			return none{}, nil
		})))
}

func TestNoAttemptStartsWhileAHoldCancelsTasks(t *testing.T) {
	var attempts atomic.Int32
	begin := grains.Write[none, none]("Account", "Begin")
	kind := payments(
		grains.OnWrite(begin, func(_ *account, t *grains.Turn, _ none) (none, error) {
			chore.Start(t, none{})
			return none{}, nil
		}),
		grains.OnTask(chore, func(t *grains.TaskTurn, _ none) (none, error) {
			attempts.Add(1)
			<-t.Done()
			return none{}, t.Err()
		}, func(*account, *grains.Turn, grains.Result[none, none]) error { return nil }))
	withHolds(t, func(t *testing.T, r *rig) {
		write(r, begin, bob, none{})
		bubble.Pass(time.Second)
		commit := r.hold(bob, "Erase")
		r.deploy(kind) // the interrupted task is still queued
		bubble.Pass(20 * time.Second)
		commit()
		bubble.Pass(time.Minute)
		if n := attempts.Load(); n != 1 {
			t.Errorf("the task has had %d attempts, want only the one from before the hold", n)
		}
	}, kind)
}

func TestAHeldReminderSkipsTheTickThatItsHandlerHasSkipped(t *testing.T) {
	const period = 10 * time.Second
	var first time.Time
	set := grains.Write[none, none]("Account", "Set")
	withHolds(t, func(_ *testing.T, r *rig) {
		first = time.Now().Add(period)
		write(r, set, bob, none{})
		first = first.Add(period)
		commit := r.hold(bob, "Set")
		bubble.Pass(period + time.Second)
		commit()
		bubble.Pass(time.Second)
		r.want(notes, map[string]int{bob: 0})
		bubble.Pass(period)
		r.want(notes, map[string]int{bob: 1})
	}, accounts(grains.OnWrite(set, func(_ *account, t *grains.Turn, _ none) (none, error) {
		note.Send(t, t.Key(), none{}, grains.Named("tick"), grains.Every(period), grains.At(first))
		return none{}, nil
	})))
}
