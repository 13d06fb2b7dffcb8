package main

import (
	"slices"
	"strconv"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Event is the state of one event. The grain's key is the event's name.
type Event struct {
	Title string
	Cents int64 // the price of a seat
	Seats []Seat
}

// Seat is free if both fields are empty.
type Seat struct {
	HeldBy string `json:",omitempty"`
	Sold   bool   `json:",omitempty"`
}

// SeatMap is an event as one customer sees it.
type SeatMap struct {
	Title string
	Cents int64
	Seats []string // free, mine, held or sold
}

const (
	holdTime = 10 * time.Minute
	maxHolds = 8 // per customer

	SeatTaken  = failure.Refusal("SEAT_TAKEN")
	TooMany    = failure.Refusal("TOO_MANY")
	NotHeld    = failure.Refusal("NOT_HELD")
	WrongPrice = failure.Refusal("WRONG_PRICE")
)

var (
	Open = grains.Write[Event, struct{}]("Event", "Open")
	Hold = grains.Write[int, struct{}]("Event", "Hold").Refuses(SeatTaken, TooMany)
	Sell = grains.Write[Purchase, struct{}]("Event", "Sell").Refuses(NotHeld, WrongPrice)
	Free = grains.Write[[]int, struct{}]("Event", "Free")
	Look = grains.Read[struct{}, SeatMap]("Event", "Look")
)

var events = grains.New("Event",
	grains.OnWrite(Open, (*Event).Open),
	grains.OnWrite(Hold, (*Event).Hold),
	grains.OnWrite(Sell, (*Event).Sell),
	grains.OnWrite(Free, (*Event).Free).Internal(),
	grains.OnRead(Look, (*Event).Look))

// Open creates the event, unless it exists.
func (e *Event) Open(_ *grains.Turn, in Event) (none struct{}, _ error) {
	if e.Seats == nil {
		*e = Event{in.Title, in.Cents, make([]Seat, len(in.Seats))}
	}
	return none, nil
}

// Hold reserves a seat for the caller, and sets a reminder that frees it again.
func (e *Event) Hold(t *grains.Turn, seat int) (none struct{}, _ error) {
	if seat < 0 || seat >= len(e.Seats) || e.Seats[seat] != (Seat{}) {
		return none, SeatTaken.Refuse("seat %d is not free", seat+1)
	}
	e.Seats[seat].HeldBy = t.Caller().User
	if mine := slices.DeleteFunc(slices.Clone(e.Seats), func(s Seat) bool { return s != e.Seats[seat] }); len(mine) > maxHolds {
		return none, TooMany.Refuse("you can hold at most %d seats", maxHolds) // undoes the change
	}
	Free.Send(t, t.Key(), []int{seat}, grains.After(holdTime), grains.Named(strconv.Itoa(seat)))
	return none, nil
}

// Sell sells the seats that the caller holds. A refusal undoes the changes to the earlier seats.
func (e *Event) Sell(t *grains.Turn, p Purchase) (none struct{}, _ error) {
	if len(p.Seats) == 0 || p.Cents != e.Cents*int64(len(p.Seats)) {
		return none, WrongPrice.Refuse("%d seats do not cost %d cents", len(p.Seats), p.Cents)
	}
	for _, seat := range p.Seats {
		if seat < 0 || seat >= len(e.Seats) || e.Seats[seat] != (Seat{HeldBy: t.Caller().User}) {
			return none, NotHeld.Refuse("you do not hold seat %d", seat+1)
		}
		e.Seats[seat] = Seat{Sold: true}
		t.Cancel(strconv.Itoa(seat))
	}
	return none, nil
}

// Free puts seats on sale again, after their hold has expired or their order was canceled.
func (e *Event) Free(_ *grains.Turn, seats []int) (none struct{}, _ error) {
	for _, seat := range seats {
		e.Seats[seat] = Seat{}
	}
	return none, nil
}

// Look returns the seat map, which does not reveal who else holds a seat.
func (e *Event) Look(v *grains.View, _ struct{}) (SeatMap, error) {
	m := SeatMap{e.Title, e.Cents, make([]string, len(e.Seats))}
	for i, seat := range e.Seats {
		switch {
		case seat.Sold:
			m.Seats[i] = "sold"
		case seat.HeldBy == "":
			m.Seats[i] = "free"
		case seat.HeldBy == v.Caller().User:
			m.Seats[i] = "mine"
		default:
			m.Seats[i] = "held"
		}
	}
	return m, nil
}
