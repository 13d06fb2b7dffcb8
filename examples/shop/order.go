package main

import (
	"context"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Purchase is a customer's request for seats.
type Purchase struct {
	Event  string
	Seats  []int
	Cents  int64 // the total price
	Credit int64 // the part that the wallet pays; the card pays the rest
}

// Order is the state of one order. The grain's key is the order's ID.
type Order struct {
	Purchase

	Customer string // empty once the customer has been erased
	Placed   time.Time
	Status   string // unpaid, paid or canceled
}

const Declined = failure.Refusal("DECLINED")

var (
	Place  = grains.Write[Purchase, struct{}]("Order", "Place").Refuses(WrongPrice)
	Disown = grains.Write[struct{}, struct{}]("Order", "Disown")
	Charge = grains.NewTask[int64, struct{}]("Order", "Charge")

	ByCustomer = grains.NewIndex[Order, string]("Order", "byCustomer")
	Unpaid     = grains.NewIndex[Order, time.Time]("Order", "unpaid")
)

func orders(cards Cards) *grains.Kind {
	return grains.New("Order",
		grains.OnWrite(Place, (*Order).Place),
		grains.OnWrite(Disown, (*Order).Disown).Internal(),
		grains.OnTask(Charge, cards.charge, (*Order).charged),
		grains.OnIndex(ByCustomer, func(o *Order) []string { return only(o.Customer != "", o.Customer) }),
		grains.OnIndex(Unpaid, func(o *Order) []time.Time { return only(o.Status == "unpaid", o.Placed) }),
		grains.Upgrade(1, fromV1),
	).TrackChanges()
}

// only returns the value for an index, or nothing if the order does not belong in the index.
func only[T any](belongs bool, value T) []T {
	if belongs {
		return []T{value}
	}
	return nil
}

// Place records an order, and starts to charge the card for the part that the wallet has not paid.
func (o *Order) Place(t *grains.Turn, p Purchase) (none struct{}, _ error) {
	if p.Credit > p.Cents || o.Status != "" {
		return none, WrongPrice.Refuse("the order would be paid more than once")
	}
	*o = Order{p, t.Caller().User, t.Now(), "paid"}
	if p.Credit < p.Cents {
		o.Status = "unpaid"
		Charge.Start(t, p.Cents-p.Credit)
	}
	return none, nil
}

// Cards is a payment provider. It charges at most once for each id, and may refuse with Declined.
type Cards func(ctx context.Context, id string, cents int64) error

// charge is one attempt of the task. Every attempt has the same t.ID().
func (cards Cards) charge(t *grains.TaskTurn, cents int64) (none struct{}, _ error) {
	return none, cards(t, t.ID(), cents)
}

// charged gets the task's result exactly once. If the card was declined, it undoes the purchase.
func (o *Order) charged(t *grains.Turn, r grains.Result[int64, struct{}]) error {
	o.Status = "paid"
	if r.Err != nil {
		o.Status = "canceled"
		Free.Send(t, o.Event, o.Seats)
		if o.Customer != "" {
			Refund.Send(t, o.Customer, o.Credit)
		}
	}
	return nil
}

// Disown removes the customer. The order stays, because the accounts need it.
func (o *Order) Disown(*grains.Turn, struct{}) (none struct{}, _ error) {
	o.Customer = ""
	return none, nil
}

// orderV1 is the first version of Order, which could not be canceled.
type orderV1 struct {
	Purchase

	Customer string
	Placed   time.Time
	Paid     bool
}

func fromV1(old *orderV1, o *Order) error {
	*o = Order{old.Purchase, old.Customer, old.Placed, "unpaid"}
	if old.Paid {
		o.Status = "paid"
	}
	return nil
}
