package main

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

var errDown = errors.New("service is down")

// The helper named "unless" wraps a handler so that the handler fails while the given flag is set.
// The failures delay the messages to that handler.
func unless[S, Q any](down *atomic.Bool, handle func(*S, *grains.Turn, Q) (struct{}, error)) func(*S, *grains.Turn, Q) (struct{}, error) {
	return func(s *S, t *grains.Turn, in Q) (struct{}, error) {
		if down.Load() {
			return struct{}{}, errDown
		}
		return handle(s, t, in)
	}
}

func TestSagaSurvivesCrashes(t *testing.T) {
	for commit := range 12 {
		t.Run(fmt.Sprint("commit ", commit), func(t *testing.T) {
			w := newBank(t, accounts, seats, bookings)
			w.CrashAt(commit)
			for range 2 {
				write(t, w, Book, "book", "first", Order{"7A", "alice", 60})
				w.Settle()
				write(t, w, Book, "book", "same-seat", Order{"7A", "alice", 10})
				write(t, w, Book, "book", "too-dear", Order{"7B", "alice", 60})
			}
			for range 2 { // before and after the timeout
				expect(t, w, Status, "first", confirmed)
				expect(t, w, Status, "same-seat", canceled)
				expect(t, w, Status, "too-dear", canceled)
				expect(t, w, Holder, "7A", "first")
				expect(t, w, Holder, "7B", "")
				expect(t, w, Balance, "alice", 40)
				w.Advance(bookingTimeout)
			}
			if _, err := Book.Call(t.Context(), w, "first", Order{"7C", "alice", 10}); !errors.Is(err, AlreadyBooked) {
				t.Errorf("got %v, want %v", err, AlreadyBooked)
			}
		})
	}
}

// A step that completes after the timeout is undone.
func TestSagaTimesOut(t *testing.T) {
	for _, step := range []string{holding, charging} {
		t.Run(step, func(t *testing.T) {
			down := map[string]*atomic.Bool{holding: {}, charging: {}}
			down[step].Store(true)
			var completed atomic.Int32
			w := newBank(t, bookings,
				grains.New("Seat", grains.OnWrite(Release, (*Seat).Release), grains.OnRead(Holder, (*Seat).Holder),
					grains.OnWrite(Hold, unless(down[holding], func(s *Seat, t *grains.Turn, booking string) (struct{}, error) {
						completed.Add(1)
						return s.Hold(t, booking)
					}))),
				grains.New("Account", grains.OnWrite(Open, (*Account).Open), grains.OnWrite(Deposit, (*Account).Deposit),
					grains.OnRead(Balance, (*Account).Balance),
					grains.OnWrite(Charge, unless(down[charging], func(a *Account, t *grains.Turn, bill Bill) (struct{}, error) {
						completed.Add(1)
						return a.Charge(t, bill)
					}))))

			write(t, w, Book, "book", "trip", Order{"7A", "alice", 60})
			w.Advance(bookingTimeout - time.Second)
			expect(t, w, Status, "trip", step)
			w.Advance(time.Second)
			expect(t, w, Status, "trip", canceled)
			expect(t, w, Holder, "7A", "")

			completed.Store(0)
			down[step].Store(false)
			w.Advance(time.Hour)
			if n := completed.Load(); n != 1 {
				t.Errorf("%d steps completed after the timeout, want 1", n)
			}
			expect(t, w, Status, "trip", canceled)
			expect(t, w, Holder, "7A", "")
			expect(t, w, Balance, "alice", 100)
		})
	}
}

func TestBookWaitsForTheResult(t *testing.T) {
	w := newBank(t, accounts, seats, bookings)
	for _, test := range []struct{ id, want string }{{"first", confirmed}, {"same-seat", canceled}, {"first", confirmed}} {
		if got, err := book(t.Context(), w, test.id, Order{"7A", "alice", 30}); got != test.want || err != nil {
			t.Errorf("%s: got %q, %v; want %q", test.id, got, err, test.want)
		}
	}
	expect(t, w, Balance, "alice", 70)
}

func expectDenied[Q any](t *testing.T, m grains.WriteMethod[Q, struct{}], in Q) {
	t.Helper()
	w := newBank(t, accounts, seats, bookings, subscriptions(Billing{}))
	if _, err := m.Call(t.Context(), w, "alice", in); !errors.Is(err, failure.Denied) {
		t.Errorf("got %v, want DENIED", err)
	}
}

func TestClientsCannotCallSteps(t *testing.T) {
	expectDenied(t, Held, struct{}{})
	expectDenied(t, Charged, struct{}{})
	expectDenied(t, Timeout, struct{}{})
	expectDenied(t, Hold, "trip")
	expectDenied(t, Release, "trip")
	expectDenied(t, Charge, Bill{"trip", 1})
	expectDenied(t, Renew, struct{}{})
}
