package main

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// Sale is the request of a purchase. The run's key is the order number.
type Sale struct {
	Customer, Seller string
	Cents            int64
}

const (
	CardDeclined = failure.Refusal("CARD_DECLINED") // by the payment provider
	TurnedDown   = failure.Refusal("TURNED_DOWN")   // by the seller
)

// Purchase charges a customer, and pays the seller if the seller accepts.
//
//quern:workflow
type Purchase struct {
	Accept workflow.Signal[bool]
}

// Run returns the receipt.
func (p Purchase) Run(w *workflow.Run, sale Sale) (string, error) {
	receipt, err := charge(w, sale)
	if err != nil {
		return "", err
	}
	w.Undo("refund", func(w *workflow.Run) error { return PurchaseStep(w).Refund(receipt) })

	w.Report("waiting for the seller")
	accepted, err := p.Accept.Wait(w, 72*time.Hour) // or fails with workflow.TimedOut
	if !accepted {
		return "", cmp.Or(err, error(TurnedDown))
	}
	_, err = AccountFrom(w, sale.Seller).Deposit(sale.Cents)
	return receipt, err
}

// Refund is one attempt to return the money.
//
//quern:retries timeout=10s
func (Purchase) Refund(cards Cards, a *workflow.Attempt, receipt string) error {
	return cards.Refund(a, a.ID(), receipt)
}

// Charges keeps to the rate that the payment provider allows.
//
//quern:queue
type Charges struct{}

var chargeLimits = workflow.Limits{Total: workflow.Limit{Starts: 25, Per: time.Second}} // for NewChargesKind

func (Charges) Charge(cards Cards, a *workflow.Attempt, sale Sale) (string, error) {
	return cards.Charge(a, a.ID(), sale.Customer, sale.Cents)
}

// charge tries a declined card again on the next two days.
func charge(w *workflow.Run, sale Sale) (string, error) {
	for try := 1; ; try++ {
		w := w.Scope(try)
		receipt, err := ChargesFrom(w, "main").Do(workflow.Job[Sale]{Request: sale})
		if !errors.Is(err, CardDeclined) || try == 3 {
			return receipt, err
		}
		if err := w.Sleep("pause", day); err != nil {
			return "", err
		}
	}
}

// Buyer numbers the orders of one customer, whose name is the grain's key.
//
//quern:kind
type Buyer struct{ Orders int }

// Buy starts a run, and returns its key.
func (b *Buyer) Buy(t *grains.Turn, p Payment) string {
	b.Orders++
	order := fmt.Sprint(t.Key(), "/", b.Orders)
	SendToPurchase(t, order).Start(Sale{Customer: t.Key(), Seller: p.To, Cents: p.Cents})
	return order
}
