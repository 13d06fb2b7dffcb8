package main

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

func TestPurchase(t *testing.T) {
	t.Parallel()
	var refunded sync.Map
	cards := Cards{
		Charge: func(a *workflow.Attempt, _ Sale) (string, error) { return "receipt " + a.Key(), nil },
		Refund: func(_ *workflow.Attempt, receipt string) (struct{}, error) {
			refunded.Store(receipt, true)
			return struct{}{}, nil
		},
	}
	ctx, w := t.Context(), grainstest.Strict(t, accounts, purchases(cards))
	_, opened := Open.Call(ctx, w, "bob", struct{}{})
	sale := Sale{Card: "4242", Seller: "bob", Cents: 100}
	_, forgotten := Purchase.Start.Call(ctx, w, "o16", sale)

	_, started := Purchase.Start.Call(ctx, w, "o17", sale)
	_, accepted := Accept.Call(ctx, w, "o17", true)
	receipt, err := Purchase.Wait(ctx, w, "o17")

	if err := errors.Join(opened, forgotten, started, accepted, err); err != nil || receipt != "receipt o17" {
		t.Fatal(receipt, err)
	}
	w.Advance(72 * time.Hour)
	_, err = Purchase.Wait(ctx, w, "o16")
	if _, ok := refunded.Load("receipt o16"); !ok || !errors.Is(err, workflow.TimedOut) {
		t.Errorf("the forgotten purchase has ended with %v; refunded: %t", err, ok)
	}
	expect(t, w, Balance, "bob", 100)
}
