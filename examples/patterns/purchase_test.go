package main

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern/workflow"
)

func TestPurchase(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	node, cards := newWorld(t)
	sale := Sale{Customer: "alice", Seller: "bob", Cents: 100}

	order := PurchaseAt(node, "o17")
	_, started := order.Start(ctx, sale)
	_, accepted := order.Accept(ctx, true)
	receipt, err := order.Wait(ctx)

	if err := errors.Join(started, accepted, err); err != nil || receipt == "" {
		t.Fatal(receipt, err)
	}
	wantBalance(t, node, "bob", 100)
	cards.want(t, 100)
}

func TestUnansweredPurchaseIsRefunded(t *testing.T) {
	t.Parallel()
	w, cards := newWorld(t)
	cards.fail(CardDeclined)
	order, err := BuyerAt(w, "alice").Buy(t.Context(), Payment{"bob", 100})
	must(t, err)
	w.Advance(day + time.Hour) // two tries
	cards.fail(nil)
	w.Advance(day)
	cards.want(t, 100)

	w.Advance(72 * time.Hour)
	if _, err := PurchaseAt(w, order).Wait(t.Context()); !errors.Is(err, workflow.TimedOut) {
		t.Errorf("got %v, want %v", err, workflow.TimedOut)
	}
	wantBalance(t, w, "bob", 0)
	cards.want(t)
}

func TestDeclinedCardEndsThePurchase(t *testing.T) {
	t.Parallel()
	w, cards := newWorld(t)
	cards.fail(CardDeclined)
	order, err := BuyerAt(w, "alice").Buy(t.Context(), Payment{"bob", 100})
	must(t, err)
	w.Advance(2*day + time.Hour)
	status, err := PurchaseAt(w, order).Status(t.Context())
	if err != nil || !errors.Is(status.Fault.Err(), CardDeclined) {
		t.Errorf("got %+v, %v; want %v", status, err, CardDeclined)
	}
}
