package client

import (
	"math/rand/v2"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// TestSessionAgainstATwin settles numbers in random order and compares the sequence with a simple
// model based on a map.
func TestSessionAgainstATwin(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeds.One(t), 2))
	var s sequence
	open := map[uint64]bool{}
	for range 200_000 {
		if random.IntN(100) < 52 {
			fits := len(open) == 0 || s.last-lowest(open)+1 < sessionWindow
			ok := s.room()
			n := uint64(0)
			if ok {
				n = s.take()
			}
			if ok != fits {
				t.Fatalf("number %d given: %v, with %d open", n, ok, len(open))
			}
			if ok {
				open[n] = true
			}
		} else {
			for n := range open { // pick any unsettled number, and the numbers that follow it
				for end := n + 5; open[n] && n < end; n++ {
					delete(open, n)
					s.settle(n)
				}
				break
			}
		}
		want := s.last
		if len(open) > 0 {
			want = lowest(open) - 1
		}
		if s.settled != want {
			t.Fatalf("settled up to %d, want %d", s.settled, want)
		}
	}
	if s.settle(s.settled) || s.settle(s.last+1) {
		t.Error("settled what was not open")
	}
}

func lowest(open map[uint64]bool) uint64 {
	low := ^uint64(0)
	for n := range open {
		low = min(low, n)
	}
	return low
}

func TestSessionWindow(t *testing.T) {
	t.Parallel()
	var s sequence
	for s.room() {
		s.take()
	}
	if s.last != sessionWindow {
		t.Errorf("the window is full after %d numbers, want %d", s.last, sessionWindow)
	}
	for n := uint64(sessionWindow); n > 1; n-- {
		if s.settle(n) {
			t.Errorf("settling %d made room", n)
		}
	}
	if !s.settle(1) || s.settled != sessionWindow {
		t.Errorf("settled up to %d", s.settled)
	}
	if n := s.take(); n != sessionWindow+1 {
		t.Errorf("got %d", n)
	}
}
