package main

import (
	"context"
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains/grainstest"
)

// shop is a test world with a fake mail server, which records each email under its id.
type shop struct {
	*grainstest.World

	t     *testing.T
	mails map[string]map[string]uint32
}

func open(t *testing.T) *shop {
	t.Helper()
	s := &shop{t: t, mails: make(map[string]map[string]uint32)}
	s.World = grainstest.Strict(t, kinds(func(_ context.Context, id, _ string, articles map[string]uint32) error {
		s.mails[id] = maps.Clone(articles)
		return nil
	})...)
	s.repeat("stock", func() error {
		_, err := Put.IdempotencyKey("delivery").Call(t.Context(), s, "tea", 10)
		return err
	})
	return s
}

// repeat retries a call until its outcome is known, as a client does.
func (s *shop) repeat(what string, call func() error) {
	s.t.Helper()
	err := call()
	for errors.Is(err, failure.OutcomeUnknown) {
		err = call()
	}
	if err != nil {
		s.t.Errorf("%s: %v", what, err)
	}
}

func (s *shop) add(order string, n uint32) {
	s.t.Helper()
	s.repeat(order, func() error {
		_, err := Add.IdempotencyKey(order).Call(s.t.Context(), s, "alice", Pieces{"tea", n})
		return err
	})
	s.Settle() // wait for the stock to respond
}

// check verifies the remaining stock and the contents of alice's cart.
func (s *shop) check(stock, cart uint32, soldOut int) {
	s.t.Helper()
	left, err := Left.Call(s.t.Context(), s, "tea", struct{}{})
	if left != stock || err != nil {
		s.t.Errorf("%d are left, %v; want %d", left, err, stock)
	}
	c, err := Look.Call(s.t.Context(), s, "alice", struct{}{})
	if c.Pieces["tea"] != cart || len(c.SoldOut) != soldOut || err != nil {
		s.t.Errorf("the cart has %+v, %v; want %d, and %d sold out", c, err, cart, soldOut)
	}
}

// TestCart cuts the power at each commit in turn and checks that the results are the same every
// time.
func TestCart(t *testing.T) {
	for commit := range 12 {
		s := open(t)
		s.CrashAt(commit)
		s.add("order-1", 4)
		s.add("order-2", 7)
		s.check(6, 4, 1)
		s.Advance(reservedFor - time.Second)
		s.add("order-3", 1)
		s.Advance(reservedFor - time.Second)
		s.check(5, 5, 1)
		s.Advance(time.Second)
		s.check(10, 0, 0)
		s.Advance(remindedAfter)
		if len(s.mails) != 1 {
			t.Errorf("crash at %d: %v was mailed", commit, s.mails)
		}
	}
}

func TestBuy(t *testing.T) {
	s := open(t)
	s.add("order-1", 4)
	bought, err := Buy.Call(t.Context(), s, "alice", struct{}{})
	if bought["tea"] != 4 || err != nil {
		t.Error(bought, err)
	}
	if _, err := Buy.Call(t.Context(), s, "alice", struct{}{}); !errors.Is(err, Empty) {
		t.Error(err)
	}
	s.Advance(2 * remindedAfter)
	s.check(6, 0, 0)
	if len(s.mails) != 0 {
		t.Errorf("%v was mailed", s.mails)
	}
}

func TestClientsCannotCallSteps(t *testing.T) {
	s, errs := open(t), make(map[string]error)
	_, errs["Reserve"] = Reserve.Call(t.Context(), s, "tea", Reservation{"alice", 1})
	_, errs["Take"] = Take.Call(t.Context(), s, "alice", Pieces{"tea", 100})
	_, errs["Expire"] = Expire.Call(t.Context(), s, "alice", struct{}{})
	_, errs["Remind"] = Remind.Call(t.Context(), s, "alice", nil)
	for method, err := range errs {
		if !errors.Is(err, failure.Denied) {
			t.Errorf("%s: got %v, want DENIED", method, err)
		}
	}
}
