package main

import (
	"context"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// Booking is the state of one saga. The grain's key is the booking's ID.
type Booking struct {
	Order  Order
	Status string // holding, charging, confirmed or canceled
}

// Order is the request of Book.
type Order struct {
	Seat, Account string
	Cents         int64
}

// Bill is the request of Charge.
type Bill struct {
	Booking string
	Cents   int64
}

// The values of Booking.Status.
const (
	holding   = "holding"
	charging  = "charging"
	confirmed = "confirmed"
	canceled  = "canceled"
)

const bookingTimeout = time.Minute

var (
	Book    = grains.Write[Order, struct{}]("Booking", "Book")
	Held    = grains.Write[struct{}, struct{}]("Booking", "Held")
	Charged = grains.Write[struct{}, struct{}]("Booking", "Charged")
	Timeout = grains.Write[struct{}, struct{}]("Booking", "Timeout")
	Status  = grains.Read[struct{}, string]("Booking", "Status")

	Hold    = grains.Write[string, struct{}]("Seat", "Hold")
	Release = grains.Write[string, struct{}]("Seat", "Release")
	Holder  = grains.Read[struct{}, string]("Seat", "Holder")

	Charge = grains.Write[Bill, struct{}]("Account", "Charge")
)

const (
	AlreadyBooked = failure.Refusal("ALREADY_BOOKED")
	SeatTaken     = failure.Refusal("SEAT_TAKEN")
)

// Book starts the first step and the timeout.
func (b *Booking) Book(t *grains.Turn, o Order) (none struct{}, err error) {
	if b.Status != "" {
		return none, AlreadyBooked
	}
	b.Order, b.Status = o, holding
	Hold.Send(t, o.Seat, t.Key())
	Timeout.Send(t, t.Key(), none, grains.After(bookingTimeout), grains.Named("timeout"))
	return none, nil
}

// Held is the seat's reply. It starts the second step.
func (b *Booking) Held(t *grains.Turn, none struct{}) (struct{}, error) {
	if b.Status == canceled { // the reply came too late
		Release.Send(t, b.Order.Seat, t.Key())
		return none, nil
	}
	b.Status = charging
	Charge.Send(t, b.Order.Account, Bill{t.Key(), b.Order.Cents})
	return none, nil
}

// Charged is the account's reply. It completes the saga.
func (b *Booking) Charged(t *grains.Turn, none struct{}) (struct{}, error) {
	if b.Status == canceled { // the reply came too late
		Deposit.Send(t, b.Order.Account, b.Order.Cents)
		return none, nil
	}
	b.Status = confirmed
	t.Cancel("timeout")
	return none, nil
}

// cancel ends the saga and undoes the steps that are known to have succeeded.
func (b *Booking) cancel(t *grains.Turn) {
	if b.Status == charging {
		Release.Send(t, b.Order.Seat, t.Key())
	}
	b.Status = canceled
	t.Cancel("timeout")
}

func (b *Booking) Timeout(t *grains.Turn, none struct{}) (struct{}, error) {
	b.cancel(t)
	return none, nil
}

// stepRefused runs if the seat or the account refuses its step.
func stepRefused[Q any](b *Booking, t *grains.Turn, _ grains.Refused[Q]) error {
	b.cancel(t)
	return nil
}

var bookings = grains.New("Booking",
	grains.OnWrite(Book, (*Booking).Book),
	grains.OnWrite(Held, (*Booking).Held).Internal(),
	grains.OnWrite(Charged, (*Booking).Charged).Internal(),
	grains.OnWrite(Timeout, (*Booking).Timeout).Internal(),
	grains.OnRefusal(Hold, stepRefused[string]),
	grains.OnRefusal(Charge, stepRefused[Bill]),
	grains.OnRead(Status, func(b *Booking, _ *grains.View, _ struct{}) (string, error) { return b.Status, nil }))

// book starts a booking, and waits until it is confirmed or canceled. It may be
// called again with the same id.
func book(ctx context.Context, cluster handles.Invoker, id string, o Order) (status string, err error) {
	if _, err := Book.IdempotencyKey(id).Call(ctx, cluster, id, o); err != nil {
		return "", err
	}
	for status, err = range Status.Watch(ctx, cluster, id, struct{}{}) {
		if err != nil || status == confirmed || status == canceled {
			break
		}
	}
	return status, err
}

// Seat is the state of one seat. Booking is empty while the seat is free.
type Seat struct{ Booking string }

// Hold reserves the seat and replies to the booking.
func (s *Seat) Hold(t *grains.Turn, booking string) (none struct{}, err error) {
	if s.Booking != "" {
		return none, SeatTaken
	}
	s.Booking = booking
	Held.Send(t, booking, none)
	return none, nil
}

// Charge debits the account and replies to the booking.
func (a *Account) Charge(t *grains.Turn, bill Bill) (none struct{}, err error) {
	if err := a.debit(bill.Cents); err != nil {
		return none, err
	}
	Charged.Send(t, bill.Booking, none)
	return none, nil
}

// Release frees the seat if this booking holds it.
func (s *Seat) Release(_ *grains.Turn, booking string) (none struct{}, err error) {
	if s.Booking == booking {
		s.Booking = ""
	}
	return none, nil
}

func (s *Seat) Holder(_ *grains.View, _ struct{}) (string, error) { return s.Booking, nil }

var seats = grains.New("Seat",
	grains.OnWrite(Hold, (*Seat).Hold).Internal(),
	grains.OnWrite(Release, (*Seat).Release).Internal(),
	grains.OnRead(Holder, (*Seat).Holder))
