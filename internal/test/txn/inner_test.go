package txn_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// inner is a task or a slow handler.
type inner interface {
	context.Context
	handles.Invoker
	ID() string
}

// retried runs a test twice. It gets a function that starts a body at amy, as a task or as the slow handler
// of a message, and waits while the body is retried. The body is told the number of its run.
func retried(t *testing.T, test func(r *rig, run func(body func(t inner, n int) error))) {
	t.Helper()
	begin, slow := grains.Write[bool, none]("Account", "Begin"), grains.Write[none, none]("Account", "Slow")
	for name, asTask := range map[string]bool{"task": true, "slow handler": false} {
		t.Run(name, func(t *testing.T) {
			var next func(t inner) error
			kind := payments(
				grains.OnWrite(begin, func(_ *account, t *grains.Turn, asTask bool) (none, error) {
					if asTask {
						chore.Start(t, none{})
					} else {
						slow.Send(t, t.Key(), none{})
					}
					return none{}, nil
				}),
				grains.OnWrite(slow, func(_ *account, t *grains.SlowTurn, _ none) (none, error) { return none{}, next(t) }),
				grains.OnTask(chore, func(t *grains.TaskTurn, _ none) (none, error) { return none{}, next(t) },
					func(*account, *grains.Turn, grains.Result[none, none]) error { return nil }))
			withHolds(t, func(_ *testing.T, r *rig) {
				test(r, func(body func(t inner, n int) error) {
					runs := 0
					next = func(t inner) error {
						runs++
						return body(t, runs)
					}
					write(r, begin, amy, asTask)
					bubble.Pass(time.Minute)
				})
			}, kind)
		})
	}
}

// snapshot returns a transaction that reads bob, a counter and a map entry.
func snapshot(to handles.Invoker) (*handles.Txn, grains.Reply[int]) {
	txn := handles.NewTxn(to, ann).IfAbsent("entry")
	txn.CounterGet("counter")
	txn.MapGet("entry")
	return txn, balance.In(txn, bob, none{})
}

// deposit returns a transaction that adds 1 to cat.
func deposit(to handles.Invoker) *handles.Txn {
	txn := handles.NewTxn(to, ann)
	add.In(txn, cat, 1)
	return txn
}

func TestEachRunGetsANewSnapshot(t *testing.T) {
	retried(t, func(r *rig, run func(func(inner, int) error)) {
		run(func(t inner, n int) error {
			r.add(bob, 1)
			for range n { // must not change the key of the write
				txn, reply := snapshot(t)
				err := txn.Commit(t)
				if got, _ := reply.Value(); got != n || err != nil {
					r.t.Errorf("run %d has read %d, %v", n, got, err)
				}
			}
			if err := deposit(t).Commit(t); err != nil {
				r.t.Errorf("run %d: %v", n, err)
			}
			if n < 3 {
				return errBroken
			}
			return nil
		})
		r.want(balance, map[string]int{bob: 3, cat: 1})
	})
}

func TestAPurgedWriteKeepsItsPosition(t *testing.T) {
	retried(t, func(r *rig, run func(func(inner, int) error)) {
		run(func(t inner, n int) error {
			_, err := add.Call(t, t, bob, 1)
			if n == 1 {
				write(r, erase, bob, none{})
				return errBroken
			}
			if !errors.Is(err, failure.Purged) {
				r.t.Errorf("run %d, first write: %v", n, err)
			}
			if _, err := add.Call(t, t, bob, 1); err != nil {
				r.t.Errorf("run %d, second write: %v", n, err)
			}
			if n == 2 {
				return errBroken
			}
			return nil
		})
		r.want(balance, map[string]int{bob: 1})
	})
}

// Release 0.4.0 gave keys to transactions that only read, and counted them among the writes.
func TestARunContinuesTheKeysOfAnEarlierRelease(t *testing.T) {
	retried(t, func(r *rig, run func(func(inner, int) error)) {
		run(func(t inner, n int) error {
			first, _ := snapshot(t)
			second, _ := snapshot(t)
			for i, txn := range []*handles.Txn{first, deposit(t), deposit(t), second, deposit(t)} {
				if n == 1 {
					txn.IdempotencyKey(t.ID() + []string{"", "-2", "-3", "-4", "-5"}[i])
				}
				if err := txn.Commit(t); err != nil {
					r.t.Errorf("run %d, transaction %d: %v", n, i, err)
				}
			}
			if n == 1 {
				return errBroken
			}
			return nil
		})
		r.want(balance, map[string]int{cat: 3})
	})
}

func TestAWriteThatChangesAfterASnapshotIsRefused(t *testing.T) {
	retried(t, func(r *rig, run func(func(inner, int) error)) {
		run(func(t inner, n int) error {
			read, _ := snapshot(t)
			txn := handles.NewTxn(t, ann)
			add.In(txn, cat, n)
			err := errors.Join(read.Commit(t), txn.Commit(t))
			if n == 1 {
				return errBroken
			}
			wantError(r.t, err, failure.IDReused, "an earlier run")
			return nil
		})
		r.want(balance, map[string]int{cat: 1})
	})
}

func TestASnapshotOfTheHandlersOwnGrainIsADeadlock(t *testing.T) {
	own := grains.Write[none, none]("Account", "Own")
	withHolds(t, func(_ *testing.T, r *rig) {
		write(r, own, bob, none{})
	}, accounts(grains.OnWrite(own, func(_ *account, turn *grains.SlowTurn, _ none) (none, error) {
		txn, _ := snapshot(turn)
		wantError(t, txn.Commit(turn), failure.Deadlock, "")
		return none{}, nil
	})))
}
