package main

import (
	"cmp"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// Sale is the request of a purchase. The run's key is the order number.
type Sale struct {
	Card, Seller string
	Cents        int64
}

// Declined means that the seller has turned the purchase down.
const Declined = failure.Refusal("DECLINED")

var (
	Purchase = workflow.New[Sale, string]("Purchase") // returns the receipt
	Accept   = workflow.NewSignal[bool]("Purchase", "Accept")
	Charge   = workflow.NewStep[Sale, string]("Charge")
	Refund   = workflow.NewStep[string, struct{}]("Refund")
)

func purchase(w *workflow.Run, sale Sale) (string, error) {
	receipt, err := Charge.Do(w, sale)
	if err != nil {
		return "", err
	}
	w.Undo("refund", func(w *workflow.Run) error {
		_, err := Refund.Do(w, receipt)
		return err
	})

	w.Report("waiting for the seller")
	accepted, err := Accept.Wait(w, 72*time.Hour)
	if !accepted {
		return "", cmp.Or(err, error(Declined)) // also after a timeout or a cancellation
	}
	_, err = workflow.Call(w, Deposit, sale.Seller, sale.Cents)
	return receipt, err
}

// Cards is a payment provider. Its functions can run more than once, and must pass a.ID() on as an idempotency key.
type Cards struct {
	Charge func(a *workflow.Attempt, sale Sale) (receipt string, err error)
	Refund func(a *workflow.Attempt, receipt string) (struct{}, error)
}

func purchases(cards Cards) *grains.Kind {
	return Purchase.Kind(purchase,
		workflow.OnSignal(Accept),
		workflow.OnStep(Charge, cards.Charge),
		workflow.OnStep(Refund, cards.Refund))
}
