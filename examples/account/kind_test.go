package main

import (
	"errors"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
)

func TestWithdraw(t *testing.T) {
	w := grainstest.Strict(t, accounts) // stands in for a node
	if _, err := Deposit.Call(t.Context(), w, "alice", 100); err != nil {
		t.Fatal(err)
	}
	if left, err := Withdraw.Call(t.Context(), w, "alice", 70); left != 30 || err != nil {
		t.Error(left, err)
	}
	if left, err := Withdraw.Call(t.Context(), w, "alice", 70); !errors.Is(err, NoFunds) {
		t.Error(left, err)
	}
}

func TestPowerLoss(t *testing.T) {
	ctx, w := t.Context(), grainstest.Strict(t, accounts)
	w.CrashAt(1)  // the power fails as soon as the next change is on disk
	for range 2 { // so the caller gets OUTCOME_UNKNOWN and retries
		_, _ = Deposit.IdempotencyKey("order-17").Call(ctx, w, "alice", 100)
	}
	if left, err := Balance.Call(ctx, w, "alice", struct{}{}); left != 100 || err != nil {
		t.Error(left, err)
	}
}
