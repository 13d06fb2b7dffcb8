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

var (
	Purchase = workflow.New[Sale, string]("Purchase") // returns the receipt
	Accept   = workflow.NewSignal[bool]("Purchase", "Accept")
	Refund   = workflow.NewStep[string, struct{}]("Refund").With(workflow.Retries{Timeout: 10 * time.Second})
)

func purchase(w *workflow.Run, sale Sale) (string, error) {
	receipt, err := charge(w, sale)
	if err != nil {
		return "", err
	}
	w.Undo("refund", func(w *workflow.Run) error {
		_, err := Refund.Do(w, receipt)
		return err
	})

	w.Report("waiting for the seller")
	accepted, err := Accept.Wait(w, 72*time.Hour) // or fails with workflow.TimedOut
	if !accepted {
		return "", cmp.Or(err, error(TurnedDown))
	}
	_, err = workflow.Call(w, AccountMethods.Deposit, sale.Seller, sale.Cents)
	return receipt, err
}

func purchases(cards Cards) *grains.Kind {
	refund := func(a *workflow.Attempt, receipt string) (struct{}, error) {
		return struct{}{}, cards.Refund(a, a.ID(), receipt)
	}
	return Purchase.Kind(purchase, workflow.OnSignal(Accept), workflow.OnStep(Refund, refund))
}

var Charges = workflow.NewQueue[Sale, string]("Charges")

func charges(cards Cards) *grains.Kind {
	limits := workflow.Limits{Total: workflow.Limit{Starts: 25, Per: time.Second}}
	return Charges.Kind(limits, func(a *workflow.Attempt, sale Sale) (string, error) {
		return cards.Charge(a, a.ID(), sale.Customer, sale.Cents)
	})
}

// charge tries a declined card again on the next two days.
func charge(w *workflow.Run, sale Sale) (string, error) {
	for try := 1; ; try++ {
		w := w.Scope(try)
		receipt, err := Charges.Do(w, "main", workflow.Job[Sale]{Request: sale})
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
	Purchase.Start.Send(t, order, Sale{Customer: t.Key(), Seller: p.To, Cents: p.Cents})
	return order
}
