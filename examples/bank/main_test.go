package main

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

func open(t *testing.T, config quern.Config) *quern.Node {
	t.Helper()
	config.Listen, config.Kinds = "127.0.0.1:0", []*grains.Kind{kind("")}
	node, err := quern.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
	return node
}

func TestAccounts(t *testing.T) {
	t.Parallel()
	node := open(t, quern.Config{Store: quern.StoreMemory})
	remote, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer remote.Close()
	for key, to := range map[string]handles.Invoker{"alice": node, "bob": remote} {
		account := bankv1.AccountAt(to, key)
		for range 2 { // the second call is a retry
			if _, err := account.IdempotencyKey("order-17").Deposit(t.Context(), &bankv1.DepositRequest{Cents: 100}); err != nil {
				t.Error(err)
			}
		}
		if _, err := account.Withdraw(t.Context(), &bankv1.WithdrawRequest{Cents: 101}); !errors.Is(err, noFunds) {
			t.Errorf("%s has withdrawn too much: %v", key, err)
		}
		if _, err := account.Withdraw(t.Context(), &bankv1.WithdrawRequest{Cents: 30}); err != nil {
			t.Error(err)
		}
		checkBalance(t, account, 70)
	}
}

// TestStored checks that a balance survives reopening the node.
func TestStored(t *testing.T) {
	t.Parallel()
	config := quern.Config{DataDir: t.TempDir()}
	for round := range int64(2) {
		node := open(t, config)
		account := bankv1.AccountAt(node, "alice")
		checkBalance(t, account, 100*round)
		if _, err := account.Deposit(t.Context(), &bankv1.DepositRequest{Cents: 100}); err != nil {
			t.Error(err)
		}
		if err := node.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

func checkBalance(t *testing.T, account bankv1.AccountHandle, want int64) {
	t.Helper()
	balance, err := account.Get(t.Context(), &bankv1.GetRequest{})
	if err != nil || balance.GetCents() != want {
		t.Errorf("the balance is %v, %v; want %d", balance, err, want)
	}
}

func TestAHandleRefusesTwoLocks(t *testing.T) {
	t.Parallel()
	account := bankv1.AccountAt(open(t, quern.Config{Store: quern.StoreMemory}), "alice")
	account = account.Guarded(handles.Guard{Lock: "a", Token: 1}).Guarded(handles.Guard{Lock: "b", Token: 1})
	_, err := account.Deposit(t.Context(), &bankv1.DepositRequest{Cents: 1})
	if err == nil || !strings.Contains(err.Error(), "only one guard") {
		t.Errorf("a deposit with two guards: %v", err)
	}
}
