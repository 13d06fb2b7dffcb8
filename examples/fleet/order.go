package main

import (
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Order is the state of one order. The grain's key is the ID, which the customer chooses.
//
//quern:kind
type Order struct {
	ID, Customer string
	Courier      string // empty until a courier has taken the order
	To           Point
	Placed       time.Time
	Open         bool // neither delivered nor canceled
}

// The city is a grid of streets. These are its sizes in meters.
const width, height, block = 2400, 1800, 200

// These are the refusals of an order.
const (
	BadAddress = failure.Refusal("BAD_ADDRESS")
	Exists     = failure.Refusal("EXISTS")
	TooLate    = failure.Refusal("TOO_LATE")
)

// Place orders a delivery to a street corner.
//
//quern:refuses BadAddress Exists
func (o *Order) Place(t *grains.Turn, to Point) error {
	if o.ID != "" {
		return Exists.Refuse("this order has already been placed")
	}
	inside := to.X > 0 && to.X < width && to.Y > 0 && to.Y < height
	if !inside || to.X%block != 0 || to.Y%block != 0 {
		return BadAddress.Refuse("we deliver only to street corners inside the city")
	}
	*o = Order{ID: t.Key(), Customer: t.Caller().User, To: to, Placed: t.Now(), Open: true}
	return nil
}

// Take gives the order to the first courier who asks for it.
//
//quern:refuses TooLate
func (o *Order) Take(_ *grains.Turn, courier string) error {
	if !o.Open || o.Courier != "" {
		return TooLate.Refuse("this order is not waiting for a courier")
	}
	o.Courier = courier
	return nil
}

// Deliver closes the order, credits its courier, and announces the delivery.
//
//quern:refuses TooLate
func (o *Order) Deliver(t *grains.Turn) error {
	if !o.Open || o.Courier == "" {
		return TooLate.Refuse("this order is not on its way")
	}
	o.Open = false
	SendToCourier(t, o.Courier).Credit()
	SendToFleet(t, city).Announce(*o)
	return nil
}

// Cancel closes the order without a delivery.
//
//quern:refuses TooLate
func (o *Order) Cancel(*grains.Turn) error {
	if !o.Open {
		return TooLate.Refuse("this order is no longer open")
	}
	o.Open = false
	return nil
}

// IsCustomer reports whether the caller has placed the order.
func (o *Order) IsCustomer(v *grains.View) bool { return o.Customer == v.Caller().User }

// Pending lists the open orders, oldest first.
//
//quern:index
func (o *Order) Pending() (time.Time, bool) { return o.Placed, o.Open }
