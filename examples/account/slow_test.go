package main

import (
	"context"
	"testing"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// Cards is the payment provider that charges customers' cards.
type Cards struct {
	Charge func(ctx context.Context, id string, cents int64) error
}

// TopUp charges the customer's card and pays the shop a fee of 1%.
func (c Cards) TopUp(a *Account, t *grains.SlowTurn, cents int64) (int64, error) {
	if err := c.Charge(t, t.ID(), cents); err != nil {
		return 0, err
	}
	if _, err := Deposit.Call(t, t, "shop", cents/100); err != nil {
		return 0, err
	}
	a.Cents += cents
	return a.Cents, nil
}

// Transfer pays with a message, which is committed together with the debit.
func (a *Account) Transfer(t *grains.Turn, p Payment) (int64, error) {
	if p.Cents < 0 {
		return 0, BadAmount
	}
	if a.Cents < p.Cents {
		return 0, NoFunds
	}
	a.Cents -= p.Cents
	Deposit.Send(t, p.To, p.Cents)
	return a.Cents, nil
}

// depositRefused refunds the money if the recipient refuses the deposit.
func (a *Account) depositRefused(_ *grains.Turn, r grains.Refused[int64]) error {
	a.Cents += r.In
	return nil
}

// Payment is the request of Transfer.
type Payment struct {
	To    string
	Cents int64
}

func TestTransfer(t *testing.T) {
	t.Parallel()
	transfer := grains.Write[Payment, int64]("Account", "Transfer")
	for commit := range 4 {
		w := grainstest.Strict(t, grains.New("Account", grains.OnWrite(transfer, (*Account).Transfer), grains.OnRefusal(Deposit, (*Account).depositRefused),
			grains.OnWrite(Deposit, (*Account).Deposit), grains.OnRead(Balance, (*Account).Balance)))
		if _, err := Deposit.Call(t.Context(), w, "alice", 100); err != nil {
			t.Fatal(err)
		}
		w.CrashAt(commit)
		for range 2 {
			_, _ = transfer.IdempotencyKey("order-17").Call(t.Context(), w, "alice", Payment{"bob", 30})
		}
		w.Settle()
		for key, want := range map[string]int64{"alice": 70, "bob": 30} {
			if cents, err := Balance.Call(t.Context(), w, key, struct{}{}); cents != want || err != nil {
				t.Errorf("crash at commit %d: %s has %d, %v", commit, key, cents, err)
			}
		}
	}
}

func TestTopUp(t *testing.T) {
	t.Parallel()
	charged := make(map[string]int64)
	cards := Cards{func(_ context.Context, id string, cents int64) error {
		charged[id] = cents
		return nil
	}}
	topUp := grains.Write[int64, int64]("Account", "TopUp")
	w := grainstest.Strict(t, grains.New("Account", grains.OnWrite(topUp, cards.TopUp),
		grains.OnWrite(Deposit, (*Account).Deposit), grains.OnRead(Balance, (*Account).Balance)))
	for range 2 {
		if left, err := topUp.IdempotencyKey("order-17").Call(t.Context(), w, "alice", 500); left != 500 || err != nil {
			t.Error(left, err)
		}
	}
	if left, err := Balance.Call(t.Context(), w, "shop", struct{}{}); left != 5 || err != nil {
		t.Error(left, err)
	}
	if len(charged) != 1 {
		t.Errorf("charged %v", charged)
	}
}
