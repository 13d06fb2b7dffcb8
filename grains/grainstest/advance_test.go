package grainstest_test

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

// look returns the time that a grain sees.
var look = grains.Read[struct{}, time.Time]("Clock", "Look")

func clocks() *grains.Kind {
	return grains.New("Clock", grains.OnRead(look, func(_ *struct{}, v *grains.View, _ struct{}) (time.Time, error) { return v.Now(), nil }))
}

// TestAdvance checks that time passes only when Advance is called, and by the given amount.
func TestAdvance(t *testing.T) {
	t.Parallel()
	ctx, w := t.Context(), grainstest.New(t, clocks())
	now := func() time.Time {
		t.Helper()
		at, err := look.Call(ctx, w, "here", struct{}{})
		if err != nil {
			t.Fatal(err)
		}
		return at
	}
	visits, name := handles.NewCounter(w, "visits"), handles.NewMapEntry(w, "name")
	began := now()
	if _, err := visits.IdempotencyKey("first").Add(ctx, 5); err != nil {
		t.Fatal(err)
	}
	if _, err := visits.Expire(ctx, 30*time.Hour); err != nil {
		t.Fatal(err)
	}
	if _, err := name.Put(ctx, []byte("Ada"), handles.PutOptions{TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		by     time.Duration
		visits int64
		named  bool
	}{
		{0, 5, true},
		{time.Hour - time.Millisecond, 5, true},
		{time.Millisecond, 5, false},
		{24 * time.Hour, 5, false},
		{5 * time.Hour, 0, false},
	} {
		before := now()
		w.Advance(step.by)
		if passed := now().Sub(before); passed != step.by {
			t.Errorf("%v have passed, want %v", passed, step.by)
		}
		n, err := visits.Get(ctx)
		if n != step.visits || err != nil {
			t.Errorf("after %v: %d visits, %v", now().Sub(began), n, err)
		}
		if v, err := name.Get(ctx); v.Found() != step.named || err != nil {
			t.Errorf("after %v: %+v, %v", now().Sub(began), v, err)
		}
	}
	// The result for the idempotency key "first" was kept for only a day.
	if n, err := visits.IdempotencyKey("first").Add(ctx, 7); n != 7 || err != nil {
		t.Error(n, err)
	}
}

// TestAdvanceEndsLeases checks that a waiter gets a lock at the time when the holder's lease
// expires, and not only at the end of Advance. By the end of Advance, the waiter's own lease must
// therefore have expired too.
func TestAdvanceEndsLeases(t *testing.T) {
	t.Parallel()
	ctx, w := t.Context(), grainstest.New(t)
	lock := handles.NewLock(w, "door")
	if g, err := lock.Grant(ctx, handles.LockOptions{Owner: "a", TTL: time.Minute}); !g.Held || err != nil {
		t.Fatal(g, err)
	}
	got := make(chan handles.LockGrant, 1)
	go func() {
		g, err := lock.Grant(ctx, handles.LockOptions{Owner: "b", TTL: time.Hour / 2})
		if err != nil {
			t.Error(err)
		}
		got <- g
	}()
	for {
		info, err := lock.Get(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if info.Waiters == 1 {
			break
		}
	}
	w.Advance(time.Hour)
	if g := <-got; !g.Held || g.Owner != "b" {
		t.Errorf("%+v", g)
	}
	if info, err := lock.Get(ctx); len(info.Holders) != 0 || err != nil {
		t.Errorf("%+v, %v", info, err)
	}
}

// TestAdvanceInABubble checks that Advance adds to the time that passes in a synctest bubble.
func TestAdvanceInABubble(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := grainstest.New(t, clocks())
		before, err := look.Call(t.Context(), w, "here", struct{}{})
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Hour)
		w.Advance(2 * time.Hour)
		time.Sleep(time.Hour)
		if after, err := look.Call(t.Context(), w, "here", struct{}{}); after.Sub(before) != 4*time.Hour || err != nil {
			t.Errorf("%v have passed, %v", after.Sub(before), err)
		}
	})
}

// BenchmarkMonth simulates a month in which 1,000 grains each have a daily reminder at a different
// time.
func BenchmarkMonth(b *testing.B) {
	type days struct{ N int }
	next := grains.Write[struct{}, int]("Days", "Next")
	ctx, w := b.Context(), grainstest.New(b, grains.New("Days", grains.OnWrite(next, func(d *days, t *grains.Turn, _ struct{}) (int, error) {
		d.N++
		next.Send(t, t.Key(), struct{}{}, grains.After(24*time.Hour))
		return d.N, nil
	})))
	for i := range 1000 {
		w.Advance(time.Minute)
		if _, err := next.Call(ctx, w, strconv.Itoa(i), struct{}{}); err != nil {
			b.Fatal(err)
		}
	}
	for b.Loop() {
		w.Advance(30 * 24 * time.Hour)
	}
}
