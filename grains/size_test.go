package grains_test

import (
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// hallEncodings counts how often an encodingCounter has been encoded.
var hallEncodings atomic.Int64

type encodingCounter struct{}

func (encodingCounter) MarshalJSON() ([]byte, error) {
	hallEncodings.Add(1)
	return []byte("0"), nil
}

func (*encodingCounter) UnmarshalJSON([]byte) error { return nil }

type hall struct {
	Counter encodingCounter
	Seats   []string
}

type seating struct {
	Seat int
	Name string
}

var takeSeat = grains.Write[seating, int]("Hall", "Take")

const hallSeats = 5000

// halls declares a kind whose first write gives every second seat away.
func halls() *grains.Kind {
	return grains.New("Hall", grains.OnWrite(takeSeat, func(h *hall, _ *grains.Turn, in seating) (int, error) {
		for len(h.Seats) < hallSeats {
			h.Seats = append(h.Seats, "taken", "")
		}
		if in.Name != "" {
			h.Seats[in.Seat] = in.Name
		} else {
			h.Seats[in.Seat] = h.Seats[in.Seat+1]
		}
		return 0, nil
	}))
}

func changeSeats(t *testing.T, to handles.Invoker, writes int) {
	t.Helper()
	random := rand.New(rand.NewPCG(1, 1))
	for range writes {
		if _, err := takeSeat.Call(t.Context(), to, "arena", seating{Seat: random.IntN(hallSeats - 1)}); err != nil {
			t.Fatal(err)
		}
	}
}

// No time passes in the bubble, so the memory store gets no commit, which would encode the state too.
func TestChangingAnElementDoesNotEncodeTheState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newStore(), halls())
		changeSeats(t, r, 1)
		synctest.Wait()
		before := hallEncodings.Load()
		const writes = 200
		changeSeats(t, r, writes)
		if n := hallEncodings.Load() - before; n > 3 {
			t.Errorf("%d writes have encoded the state %d times", writes, n)
		}
	})
}

func TestChangedElementsReachTheLimitOfAState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newStore(), halls())
		name := strings.Repeat("x", 50_000)
		const fitting = 20 // beside the other seats
		for seat := range fitting {
			if _, err := takeSeat.Call(t.Context(), r, "arena", seating{seat, name}); err != nil {
				t.Fatal(err)
			}
		}
		_, err := takeSeat.Call(t.Context(), r, "arena", seating{fitting, name})
		wantFailure(t, err, failure.Limit, "the state of Hall/arena would be too large")
	})
}
