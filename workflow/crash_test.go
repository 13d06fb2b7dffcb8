package workflow_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/workflow"
)

// placeOrder has every type of operation but jobs.
func placeOrder(w *workflow.Run, price int) (string, error) {
	if _, err := workflow.Call(w, add, "alice", -price); err != nil {
		return "", err
	}
	w.Undo("credit", func(w *workflow.Run) error {
		return workflow.Transact(w, "credit", "alice", func(txn *handles.Txn) {
			add.In(txn, "alice", price)
			add.In(txn, "complaints", 1)
		})
	})
	paying := workflow.Go(w, "pay", func(w *workflow.Run) (string, error) {
		receipt, err := charge.Do(w, price)
		if err == nil {
			w.Undo("refund", func(w *workflow.Run) error {
				_, err := refund.Do(w, receipt)
				return err
			})
		}
		return receipt, err
	})
	yes, err := approval.Wait(w, 72*time.Hour)
	if err != nil {
		return "", err
	}
	if !yes {
		return "", rejected
	}
	if _, err := paying.Wait(w); err != nil {
		return "", err
	}
	return ship.Do(w, w.Key(), "parcel")
}

type story struct {
	early           bool // nothing has time to end before the run is approved, rejected or canceled
	approve, reject bool
	cancel          bool
	want            workflow.Phase
}

func TestEveryCrashPoint(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]story{
		"approve":       {approve: true, want: workflow.Succeeded},
		"approve early": {approve: true, early: true, want: workflow.Succeeded},
		"reject":        {reject: true, want: workflow.Failed},
		"reject early":  {reject: true, early: true, want: workflow.Failed},
		"timeout":       {want: workflow.Failed},
		"cancel":        {cancel: true, want: workflow.Stopped},
		"cancel early":  {cancel: true, early: true, want: workflow.Stopped},
		"cancel child":  {approve: true, cancel: true, want: workflow.Stopped},
	} {
		for commit := 1 + len(name)%tier.Size(3, 1); commit <= 30; commit += tier.Size(3, 1) {
			t.Run(fmt.Sprint(name, " ", commit), func(t *testing.T) {
				t.Parallel()
				s.tell(t, commit)
			})
		}
	}
}

func (s story) tell(t *testing.T, crashAt int) {
	t.Helper()
	b := newBank()
	w := grainstest.New(t, accounts, ships(), b.orders(placeOrder))
	w.CrashAt(crashAt)
	do(t, w, order.Start, "o", 70)
	if !s.early {
		w.Advance(time.Hour)
	}
	if s.approve || s.reject {
		do(t, w, approval.IdempotencyKey("a"), "o", s.approve)
	}
	if s.approve && s.cancel {
		w.Advance(time.Hour)
	}
	if s.cancel {
		do(t, w, order.Cancel, "o", "changed my mind")
	}
	w.Advance(100 * time.Hour)

	charges, refunds := b.counts()
	got := fmt.Sprint(charges-refunds, cents(t, w, "alice"), cents(t, w, "complaints"))
	want := "0 0 1"
	if s.want == workflow.Succeeded {
		want = "1 -70 0"
	}
	if got != want || charges > 1 || (charges == 0 && !s.early) {
		t.Errorf("after %d charges, the open charges, the balance and the complaints are %s, want %s", charges, got, want)
	}
	wantRun(t, w, s.want, "")
	if child := status(t, w, ship, "o"); s.approve && child.Phase != s.want {
		t.Errorf("the child is %+v", child)
	}
	w.Advance(7 * 24 * time.Hour)
	wantRun(t, w, "", "")
}
