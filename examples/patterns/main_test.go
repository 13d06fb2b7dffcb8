package main

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

// fakeCards is a payment provider that records the charges which it has not refunded.
type fakeCards struct {
	mu      sync.Mutex
	err     error            // fails each charge
	charged map[string]int64 // by id, which is also the receipt
}

func (c *fakeCards) Charge(_ context.Context, id, _ string, cents int64) (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return "", c.err
	}
	c.charged[id] = cents
	return id, nil
}

func (c *fakeCards) Refund(_ context.Context, _, receipt string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.charged, receipt)
	return nil
}

func (c *fakeCards) fail(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.err = err
}

// want checks the amounts of the charges, in ascending order.
func (c *fakeCards) want(t *testing.T, cents ...int64) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if got := slices.Sorted(maps.Values(c.charged)); !slices.Equal(got, cents) {
		t.Errorf("charged %v, want %v", got, cents)
	}
}

func newWorld(t *testing.T) (*grainstest.World, *fakeCards) {
	t.Helper()
	cards := &fakeCards{charged: make(map[string]int64)}
	return grainstest.New(t, kinds(cards)...), cards
}

// write calls a method under an idempotency key until the outcome is known, and expects success.
func write[Q, A any](t *testing.T, to handles.Invoker, m grains.WriteMethod[Q, A], id, key string, in Q) {
	t.Helper()
	_, err := m.IdempotencyKey(id).Call(t.Context(), to, key, in)
	for errors.Is(err, failure.OutcomeUnknown) {
		_, err = m.IdempotencyKey(id).Call(t.Context(), to, key, in)
	}
	if err != nil {
		t.Fatalf("%s on %s: %v", id, key, err)
	}
}

// wantBalance waits for all messages, and then checks an account.
func wantBalance(t *testing.T, w *grainstest.World, key string, want int64) {
	t.Helper()
	w.Settle()
	if got, err := AccountAt(w, key).Balance(t.Context()); got != want || err != nil {
		t.Errorf("%s: got %d, %v; want %d", key, got, err, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
