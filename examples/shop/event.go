package main

import (
	"slices"
	"strconv"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Event is the state of one event. The grain's key is the event's name.
//
//quern:kind
type Event struct {
	Title string
	Cents int64 // the price of a seat
	Seats []Seat
}

// Seat is free if all fields are empty.
type Seat struct {
	HeldBy string    `json:",omitempty"`
	Until  time.Time `json:",omitzero"` // the end of the hold
	Sold   bool      `json:",omitempty"`
}

// SeatMap is an event as one customer sees it.
type SeatMap struct {
	Title, Customer string // Customer is empty for an anonymous caller
	Cents           int64
	Seats           []string      // free, mine, held or sold
	Left            time.Duration // until the customer's holds end; a browser's clock may be wrong
}

const (
	gala     = "gala" // the key of the shop's only event
	holdTime = 10 * time.Minute
	maxHolds = 8 // per customer

	SeatTaken  = failure.Refusal("SEAT_TAKEN")
	TooMany    = failure.Refusal("TOO_MANY")
	NotHeld    = failure.Refusal("NOT_HELD")
	WrongPrice = failure.Refusal("WRONG_PRICE")
)

// Open creates the event, unless it exists.
func (e *Event) Open(_ *grains.Turn, in Event) {
	if e.Seats == nil {
		*e = in
	}
}

// Hold reserves a seat for the caller, and sets a reminder that frees it again.
//
//quern:refuses SeatTaken TooMany
func (e *Event) Hold(t *grains.Turn, seat int) error {
	if seat < 0 || seat >= len(e.Seats) || e.Seats[seat] != (Seat{}) {
		return SeatTaken.Refuse("this seat is taken")
	}
	mine := e.heldBy(t.Caller().User)
	if len(mine) >= maxHolds {
		return TooMany.Refuse("you can hold at most %d seats", maxHolds)
	}
	until := t.Now().Add(holdTime)
	if len(mine) > 0 {
		until = e.Seats[mine[0]].Until // all holds of a customer end together
	}
	e.Seats[seat] = Seat{HeldBy: t.Caller().User, Until: until}
	SendToEvent(t, t.Key()).Free([]int{seat}, grains.At(until), grains.Named(strconv.Itoa(seat)))
	return nil
}

// Release frees a seat if the caller holds it.
func (e *Event) Release(t *grains.Turn, seat int) {
	if slices.Contains(e.heldBy(t.Caller().User), seat) {
		e.Free(t, []int{seat})
	}
}

// Sell sells seats that the caller holds. A refusal undoes the changes to the earlier seats.
//
//quern:refuses NotHeld WrongPrice
func (e *Event) Sell(t *grains.Turn, p Purchase) error {
	price := e.Cents * int64(len(p.Seats))
	if price == 0 || p.Wallet < 0 || p.Card < 0 || p.Wallet+p.Card != price {
		return WrongPrice.Refuse("the payment does not match the price of the seats")
	}
	for _, seat := range p.Seats {
		if !slices.Contains(e.heldBy(t.Caller().User), seat) {
			return NotHeld.Refuse("you no longer hold all of these seats")
		}
		e.Seats[seat] = Seat{Sold: true}
		t.Cancel(strconv.Itoa(seat))
	}
	return nil
}

// Free puts seats on sale again, and cancels their reminders.
//
//quern:internal
func (e *Event) Free(t *grains.Turn, seats []int) {
	for _, seat := range seats {
		e.Seats[seat] = Seat{}
		t.Cancel(strconv.Itoa(seat))
	}
}

// Look returns the seat map, which does not reveal who else has a seat.
func (e *Event) Look(v *grains.View) SeatMap {
	m := SeatMap{Title: e.Title, Customer: v.Caller().User, Cents: e.Cents, Seats: make([]string, len(e.Seats))}
	for i, seat := range e.Seats {
		switch {
		case seat.Sold:
			m.Seats[i] = "sold"
		case seat.HeldBy == "":
			m.Seats[i] = "free"
		case seat.HeldBy == m.Customer:
			m.Seats[i] = "mine"
			m.Left = seat.Until.Sub(v.Now())
		default:
			m.Seats[i] = "held"
		}
	}
	return m
}

// Forget frees the seats that a customer holds. Sold seats name nobody.
//
//quern:internal
func (e *Event) Forget(t *grains.Turn, customer string) {
	e.Free(t, e.heldBy(customer))
}

func (e *Event) heldBy(customer string) (seats []int) {
	for i, seat := range e.Seats {
		if customer != "" && seat.HeldBy == customer {
			seats = append(seats, i)
		}
	}
	return seats
}
