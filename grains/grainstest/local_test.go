package grainstest_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestLocalValuesFollowVirtualTime(t *testing.T) {
	t.Parallel()
	var opened, closed atomic.Int64
	terminal := grains.NewLocal(func(context.Context, string) (int64, error) { return opened.Add(1), nil }, func(int64) { closed.Add(1) }).IdleFor(time.Hour)
	use, later := grains.Write[int64, int64]("Purse", "Use"), grains.Write[time.Duration, struct{}]("Purse", "UseLater")
	w := grainstest.New(t, purses(
		grains.OnWrite(use, func(_ *purse, t *grains.SlowTurn, _ int64) (int64, error) { return terminal.Of(t) }),
		grains.OnWrite(later, func(_ *purse, t *grains.Turn, d time.Duration) (none struct{}, err error) {
			use.Send(t, t.Key(), 0, grains.After(d))
			return none, nil
		})))
	expect := func(when string, opens, closes int64) {
		t.Helper()
		if opened.Load() != opens || closed.Load() != closes {
			t.Errorf("%s: %d opens and %d closes, want %d and %d", when, opened.Load(), closed.Load(), opens, closes)
		}
	}
	if n, err := use.Call(t.Context(), w, "alice", 0); n != 1 || err != nil {
		t.Fatal(n, err)
	}
	w.Advance(time.Hour - time.Millisecond)
	expect("just before the idle time", 1, 0)
	w.Advance(time.Millisecond)
	expect("at the idle time", 1, 1)

	for _, d := range []time.Duration{time.Minute, 3 * time.Hour} {
		if _, err := later.Call(t.Context(), w, "alice", d); err != nil {
			t.Fatal(err)
		}
	}
	w.Advance(3 * time.Hour)
	expect("after two uses that are hours apart", 3, 2)
	w.Crash()
	w.Settle()
	expect("after a crash", 3, 3)
}
