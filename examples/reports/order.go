package main

import (
	"time"

	"github.com/quern-io/quern/grains"
)

// Order is the state of one order. The grain's key is the order's ID.
//
//quern:kind
type Order struct {
	Customer string
	Cents    int64
	Placed   time.Time
	Status   string // unpaid, paid or canceled
}

// Put replaces the order.
func (o *Order) Put(_ *grains.Turn, to Order) { *o = to }

// Remove deletes the order.
func (*Order) Remove(t *grains.Turn) { t.Delete() }

// ByCustomer lists each order under its customer.
//
//quern:index
func (o *Order) ByCustomer() string { return o.Customer }

// Unpaid lists only the unpaid orders, by their time.
//
//quern:index
func (o *Order) Unpaid() (time.Time, bool) { return o.Placed, o.Status == "unpaid" }

// orderV1 is the first version of Order, which could not be canceled.
type orderV1 struct {
	Customer string
	Cents    int64
	Placed   time.Time
	Paid     bool
}

//quern:upgrade 1
func (o *Order) fromV1(old *orderV1) {
	*o = Order{old.Customer, old.Cents, old.Placed, "unpaid"}
	if old.Paid {
		o.Status = "paid"
	}
}
