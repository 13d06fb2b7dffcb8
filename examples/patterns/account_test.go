package main

import (
	"errors"
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

func TestPowerLoss(t *testing.T) {
	ctx, w := t.Context(), grainstest.New(t, kinds(pretend{})...)
	alice := AccountAt(w, "alice")
	w.CrashAt(1)  // the power fails as soon as the next change is on disk
	for range 2 { // so the caller gets OUTCOME_UNKNOWN and retries
		_, _ = alice.IdempotencyKey("order-17").Deposit(ctx, 100)
	}
	if left, err := alice.Balance(ctx); left != 100 || err != nil {
		t.Error(left, err)
	}
}

func TestTopUp(t *testing.T) {
	t.Parallel()
	w, cards := newWorld(t)
	for range 2 {
		must(t, AccountAt(w, "alice").IdempotencyKey("order-17").TopUp(t.Context(), 500))
	}
	wantBalance(t, w, "alice", 500)
	wantBalance(t, w, "shop", 5)
	cards.want(t, 500)
}

func TestTheLastBonusIsClaimedOnce(t *testing.T) {
	t.Parallel()
	w, _ := newWorld(t)
	_, err := AccountAt(w, "bonus").Deposit(t.Context(), 5_00)
	must(t, err)
	alice := AccountAt(w, "alice").IdempotencyKey("claim")
	w.CrashAt(1)
	_, _ = alice.ClaimBonus(t.Context())
	if got, err := alice.ClaimBonus(t.Context()); !got || err != nil {
		t.Errorf("alice got %t, %v", got, err)
	}
	if got, err := AccountAt(w, "bob").ClaimBonus(t.Context()); got || err != nil {
		t.Errorf("bob got %t, %v", got, err)
	}
	wantBalance(t, w, "alice", 5_00)
}

func TestTransactionIsRefusedAsAWhole(t *testing.T) {
	t.Parallel()
	w := newBank(t)
	txn := handles.NewTxn(w, "alice")
	AccountIn(txn, "alice").Withdraw(30)
	AccountIn(txn, "carol").Deposit(30)
	if err := txn.Commit(t.Context()); !errors.Is(err, IsClosed) {
		t.Errorf("got %v, want %v", err, IsClosed)
	}
	wantBalance(t, w, "alice", 100)
}
