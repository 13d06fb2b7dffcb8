package backoff_test

import (
	"math"
	"math/big"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/sys/backoff"
)

// TestDelaysAreExact compares all three forms with arithmetic that cannot overflow.
func TestDelaysAreExact(t *testing.T) {
	bounds := []time.Duration{0, 1, 2, 3, 7, 20 * time.Millisecond, time.Second, math.MaxInt64 / 2, math.MaxInt64/2 + 1, math.MaxInt64}
	for _, first := range bounds {
		for _, longest := range bounds {
			loop := backoff.New(first, longest)
			var last time.Duration
			for n := range 130 {
				want := longest
				if exact := new(big.Int).Lsh(big.NewInt(int64(first)), uint(n)); exact.IsInt64() {
					want = min(time.Duration(exact.Int64()), longest)
				}
				last = backoff.Grow(last, first, longest)
				delay, next := backoff.Delay(n, first, longest), loop.Next()
				if delay != want || last != want || next != want {
					t.Fatalf("delay %d from %d to %d: Delay = %d, Grow = %d, Next = %d; want %d", n, first, longest, delay, last, next, want)
				}
			}
		}
	}
}

func TestExtremeCounts(t *testing.T) {
	for doublings, want := range map[int]int{math.MinInt: 5, -1: 5, math.MaxInt: 99} {
		if got := backoff.Delay(doublings, 5, 99); got != want {
			t.Errorf("after %d doublings: got %d, want %d", doublings, got, want)
		}
	}
	if got := backoff.Delay(uint32(math.MaxUint32), 5, 99); got != 99 {
		t.Errorf("after the largest uint32: got %d, want 99", got)
	}
}

func TestJitter(t *testing.T) {
	seen := make(map[time.Duration]bool)
	for range 1000 {
		seen[backoff.Jitter(4)] = true
	}
	if len(seen) != 4 || !seen[2] || !seen[5] {
		t.Errorf("got %v, want the delays from 2 to 5 ns", seen)
	}
}

func TestWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, stop := backoff.New(time.Second, 3*time.Second), make(chan struct{})
		wait := func(want time.Duration, wantOK bool) {
			t.Helper()
			began := time.Now()
			ok := b.Wait(stop)
			if took := time.Since(began); took != want || ok != wantOK {
				t.Errorf("got %t after %v, want %t after %v", ok, took, wantOK, want)
			}
		}
		wait(time.Second, true)
		wait(2*time.Second, true)
		wait(3*time.Second, true)
		b.Reset()
		wait(time.Second, true)
		close(stop)
		wait(0, false)
	})
}
