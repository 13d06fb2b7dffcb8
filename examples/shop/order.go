package main

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/workflow"
)

// Purchase is what a customer has agreed to: the seats, and the cents that the wallet and the card pay.
type Purchase struct {
	Seats        []int
	Wallet, Card int64
}

// Order is the state of one order. The grain's key is the ID. An order does not name its customer, so it
// stays in the books when the customer is erased.
//
//quern:kind
type Order struct {
	Purchase

	ID, Status string
	Placed     time.Time
}

const (
	paying   = "paying"
	paid     = "paid"
	canceled = "canceled"

	Repeated = failure.Refusal("REPEATED")
	Declined = failure.Refusal("DECLINED")
)

// Place records a new order.
//
//quern:refuses Repeated
func (o *Order) Place(t *grains.Turn, in Order) error {
	if o.Status != "" {
		return Repeated.Refuse("this order has already been placed")
	}
	*o = in
	o.Placed = t.Now()
	return nil
}

// Settle records how the order has ended.
//
//quern:internal
func (o *Order) Settle(_ *grains.Turn, status string) {
	o.Status = status
}

// Figure is one amount of an order.
type Figure struct {
	Status, Name string
	Amount       int64
}

// Figures returns the amounts that the organizer's page adds up.
//
//quern:index
func (o *Order) Figures() []Figure {
	return []Figure{
		{o.Status, "seats", int64(len(o.Seats))},
		{o.Status, "wallet", o.Wallet},
		{o.Status, "card", o.Card},
	}
}

// Sale is the request of a checkout. The run's key is the order's ID.
type Sale struct {
	Customer string
	Order    Order
}

// Cards is a payment provider. Its methods can run more than once, and pass a.ID() on as an idempotency key.
type Cards interface {
	Charge(a *workflow.Attempt, cents int64) (receipt string, err error)
	Refund(a *workflow.Attempt, receipt string) error
}

// Checkout charges the card. If it fails or is canceled, it undoes the whole purchase.
//
//quern:workflow
type Checkout struct{}

func (Checkout) Run(w *workflow.Run, s Sale) error {
	w.Undo("cancel", func(w *workflow.Run) error { return settle(w, s, canceled) })
	if s.Order.Card > 0 {
		receipt, err := CheckoutStep(w).Charge(s.Order.Card)
		if err != nil {
			return err
		}
		w.Undo("refund", func(w *workflow.Run) error { return CheckoutStep(w).Refund(receipt) })
	}
	return settle(w, s, paid)
}

func (Checkout) Charge(cards Cards, a *workflow.Attempt, cents int64) (string, error) {
	return cards.Charge(a, cents)
}

func (Checkout) Refund(cards Cards, a *workflow.Attempt, receipt string) error {
	return cards.Refund(a, receipt)
}

// settle ends the order in one transaction.
func settle(w *workflow.Run, s Sale, status string) error {
	s.Order.Status = status
	return workflow.Transact(w, status, gala, func(txn *handles.Txn) {
		OrderIn(txn, s.Order.ID).Settle(status)
		CustomerIn(txn, s.Customer).Settle(s.Order)
		if status == canceled {
			EventIn(txn, gala).Free(s.Order.Seats)
		}
	})
}
