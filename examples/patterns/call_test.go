package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// settle withdraws the price of an order from a customer's account exactly once.
func settle(ctx context.Context, to handles.Invoker, customer, order string, cents int64) error {
	_, err := AccountAt(to, customer).IdempotencyKey(order).Withdraw(ctx, cents)
	switch {
	case errors.Is(err, NoFunds):
		return errors.New("insufficient funds; nothing was changed")
	case failure.OutcomeOf(err) == failure.Unknown:
		return fmt.Errorf("the payment may have happened; retry with the same order: %w", err)
	}
	return err
}

// payWages makes many deposits in one round trip, and returns the workers who may not have been paid.
func payWages(ctx context.Context, to handles.Invoker, month string, wages map[string]int64) (failed []string) {
	batch := handles.NewBatch(to)
	answers := make(map[string]grains.Answer[int64])
	for worker, cents := range wages {
		answers[worker] = AccountMethods.Deposit.IdempotencyKey("wage-"+month).Batch(batch, worker, cents)
	}
	if batch.Do(ctx) == nil {
		return nil
	}
	for worker, answer := range answers {
		if _, err := answer.Value(); err != nil {
			failed = append(failed, worker)
		}
	}
	return failed
}

func open(t *testing.T, config quern.Config) *quern.Node {
	t.Helper()
	node, err := quern.Open(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = node.Close(context.WithoutCancel(t.Context())) })
	return node
}

func TestSettle(t *testing.T) {
	t.Parallel()
	node := open(t, quern.Config{Store: quern.StoreMemory, Listen: "127.0.0.1:0", Kinds: kinds(pretend{})})
	remote, err := client.Dial(t.Context(), node.GRPCAddr())
	if err != nil {
		t.Fatal(err)
	}
	defer remote.Close()
	if _, err := AccountAt(node, "alice").Deposit(t.Context(), 100); err != nil {
		t.Fatal(err)
	}
	for _, to := range []handles.Invoker{node, remote} { // the second call is a retry
		if err := settle(t.Context(), to, "alice", "order-17", 70); err != nil {
			t.Error(err)
		}
	}
	if err := settle(t.Context(), remote, "alice", "order-18", 70); err == nil {
		t.Error("the payment succeeded despite insufficient funds")
	}
	if left, err := AccountAt(remote, "alice").Balance(t.Context()); left != 30 || err != nil {
		t.Errorf("alice has %d, %v", left, err)
	}
}

func TestPayWages(t *testing.T) {
	t.Parallel()
	node := open(t, quern.Config{Store: quern.StoreMemory, Kinds: kinds(pretend{})})
	for range 2 {
		if failed := payWages(t.Context(), node, "may", map[string]int64{"alice": 100, "bob": -1}); !slices.Equal(failed, []string{"bob"}) {
			t.Errorf("the deposits of %v failed", failed)
		}
	}
	if cents, err := AccountAt(node, "alice").Balance(t.Context()); cents != 100 || err != nil {
		t.Errorf("alice has %d, %v", cents, err)
	}
}
