package grainstest_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// TestSlowHandlersRunTwice checks that an external call without the turn's ID happens twice. The
// state change, the reply, the messages and the writes to other grains take effect once.
func TestSlowHandlersRunTwice(t *testing.T) {
	t.Parallel()
	var plain int64
	named, fails := make(map[string]bool), 0
	charge := grains.Write[int64, int64]("Purse", "Charge")
	ctx, w := t.Context(), grainstest.New(t, purses(grains.OnWrite(charge, func(p *purse, t *grains.SlowTurn, cents int64) (int64, error) {
		if cents > 100 {
			fails++
			return 0, errors.New("too much")
		}
		plain += cents
		named[t.ID()] = true
		if _, err := put.Call(t, t, "shop", cents); err != nil {
			return 0, err
		}
		put.Send(t, "bob", cents)
		p.Cents += cents
		return p.Cents, nil
	})))
	if n, err := charge.Call(ctx, w, "alice", 5); n != 5 || err != nil {
		t.Error(n, err)
	}
	if _, err := charge.Call(ctx, w, "alice", 101); !errors.Is(err, failure.HandlerFailed) {
		t.Error(err)
	}
	w.Settle()
	for _, key := range []string{"alice", "bob", "shop"} {
		if p := lookAt(t, w, key); p.Cents != 5 {
			t.Errorf("%s has %+v", key, p)
		}
	}
	if plain != 10 || len(named) != 1 || fails != 1 {
		t.Errorf("charged %d without a name, and by name %v; failed %d times", plain, named, fails)
	}
}

// TestInnerWritesOfAMessageCountOnce lets a message's handler keep failing for days. The failing
// handler's writes to other grains must be applied only once, and so must the writes of any
// handler that the failing handler calls.
func TestInnerWritesOfAMessageCountOnce(t *testing.T) {
	t.Parallel()
	var (
		order   = grains.Write[int64, int64]("Purse", "Order")
		settle  = grains.Write[int64, int64]("Purse", "Settle")
		forward = grains.Write[int64, int64]("Purse", "Forward")
		mended  atomic.Bool
	)
	ctx, w := t.Context(), grainstest.New(t, purses(
		grains.OnWrite(order, func(_ *purse, t *grains.Turn, cents int64) (int64, error) {
			settle.Send(t, "bank", cents)
			return 0, nil
		}),
		grains.OnWrite(settle, func(p *purse, t *grains.SlowTurn, cents int64) (int64, error) {
			p.Cents += cents
			if _, err := put.Call(t, t, "shop", cents); err != nil {
				return 0, err
			}
			return forward.Call(t, t, "agent", cents)
		}),
		grains.OnWrite(forward, func(_ *purse, t *grains.SlowTurn, cents int64) (int64, error) {
			if _, err := put.Call(t, t, "carrier", cents); err != nil || mended.Load() {
				return 0, err
			}
			return 0, errors.New("no truck")
		})))
	if _, err := order.Call(ctx, w, "alice", 100); err != nil {
		t.Fatal(err)
	}
	w.Advance(time.Hour)
	w.Crash()
	w.Advance(49 * time.Hour)
	mended.Store(true)
	w.Advance(time.Hour)
	for _, key := range []string{"bank", "shop", "carrier"} {
		if p := lookAt(t, w, key); p.Cents != 100 {
			t.Errorf("%s has %+v", key, p)
		}
	}
}

// TestMessagesWhoseHandlersCallEachOther sends two messages whose handlers call each other's
// grains. Both messages must be applied, although the first runs of the two handlers deadlock.
func TestMessagesWhoseHandlersCallEachOther(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start, swap := grains.Write[int64, int64]("Purse", "Start"), grains.Write[string, int64]("Purse", "Swap")
		ctx, w := t.Context(), grainstest.New(t, purses(
			grains.OnWrite(start, func(_ *purse, t *grains.Turn, _ int64) (int64, error) {
				swap.Send(t, "alice", "bob")
				swap.Send(t, "bob", "alice")
				return 0, nil
			}),
			grains.OnWrite(swap, func(p *purse, t *grains.SlowTurn, with string) (int64, error) {
				<-time.NewTimer(time.Millisecond).C
				p.Cents++
				return put.Call(t, t, with, 10)
			})))
		began := time.Now()
		if _, err := start.Call(ctx, w, "carol", 0); err != nil {
			t.Fatal(err)
		}
		w.Advance(5 * time.Second)
		if a, b := lookAt(t, w, "alice"), lookAt(t, w, "bob"); a.Cents != 11 || b.Cents != 11 || time.Since(began) > time.Second {
			t.Errorf("after %v they have %+v and %+v", time.Since(began), a, b)
		}
	})
}
