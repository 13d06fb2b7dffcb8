package actors_test

import (
	"context"
	"math"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
)

// TestSimulatedClock checks that states follow Config.Now, even across a reload.
func TestSimulatedClock(t *testing.T) {
	t.Parallel()
	began := time.Now()
	var ahead atomic.Int64
	r := newRig(t, newFaultStore(), func(c *actors.Config) {
		c.Now = func() time.Time { return began.Add(time.Duration(ahead.Load())) }
	})
	c := r.counter("k")
	if _, err := c.Add(t.Context(), 5); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Expire(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	for _, want := range []struct {
		at    time.Duration
		value int64
		left  time.Duration
	}{{0, 5, time.Hour}, {time.Hour - time.Millisecond, 5, time.Millisecond}, {time.Hour, 0, 0}} {
		ahead.Store(int64(want.at))
		r.RaiseEpochs(errBroken)
		if value, left, err := c.GetTTL(t.Context()); value != want.value || left != want.left || err != nil {
			t.Errorf("after %v: %d for %v, %v; want %d for %v", want.at, value, left, err, want.value, want.left)
		}
	}
}

func TestDistantDeadlineHasNotPassed(t *testing.T) {
	t.Parallel()
	c := newRig(t, newFaultStore()).counter("k")
	for _, deadline := range []time.Time{time.Now().Add(math.MaxInt64), time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)} {
		ctx, cancel := context.WithDeadline(t.Context(), deadline)
		if _, err := c.Add(ctx, 1); err != nil {
			t.Errorf("with the deadline %v: %v", deadline, err)
		}
		cancel()
	}
}
