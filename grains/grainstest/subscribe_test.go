package grainstest_test

import (
	"errors"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/emptypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// TestOwnSubscriber checks a grain that subscribes to its own feed. The grain's handler appends to
// that feed. For one of the entries, the handler fails until an hour of virtual time has passed.
func TestOwnSubscriber(t *testing.T) {
	t.Parallel()
	type countdown struct {
		Seen  []int
		Opens time.Time
	}
	var (
		numbers = grains.NewFeed[int]("Countdown", "numbers")
		begin   = grains.Write[int, struct{}]("Countdown", "Begin")
		next    = grains.Write[grains.Entry[int], struct{}]("Countdown", "Next")
		seen    = grains.Read[struct{}, []int]("Countdown", "Seen")
	)
	w := grainstest.New(t, grains.New("Countdown",
		grains.OnWrite(begin, func(c *countdown, t *grains.Turn, n int) (struct{}, error) {
			c.Opens = t.Now().Add(time.Hour)
			numbers.Append(t, -1)
			numbers.Subscribe(t, next, t.Key())
			numbers.Append(t, n)
			return struct{}{}, nil
		}),
		grains.OnWrite(next, func(c *countdown, t *grains.Turn, e grains.Entry[int]) (struct{}, error) {
			if e.Value == 1 && t.Now().Before(c.Opens) {
				return struct{}{}, errors.New("too early")
			}
			c.Seen = append(c.Seen, e.Value)
			if e.Value > 0 {
				numbers.Append(t, e.Value-1)
			}
			return struct{}{}, nil
		}),
		grains.OnRead(seen, func(c *countdown, _ *grains.View, _ struct{}) ([]int, error) { return c.Seen, nil }),
	).Keeps(numbers))
	if _, err := begin.Call(t.Context(), w, "c", 3); err != nil {
		t.Fatal(err)
	}
	w.Crash()
	for _, step := range []struct {
		wait time.Duration
		want []int
	}{{0, []int{3, 2}}, {2 * time.Hour, []int{3, 2, 1, 0}}} {
		w.Advance(step.wait)
		if got, err := seen.Call(t.Context(), w, "c", struct{}{}); !slices.Equal(got, step.want) {
			t.Errorf("after %v, the grain has seen %v, %v; want %v", step.wait, got, err, step.want)
		}
	}
}

func TestSubscribeProtobufValues(t *testing.T) {
	t.Parallel()
	type number = *wrapperspb.UInt64Value
	var (
		readings = grains.NewFeed[number]("Sensor", "readings")
		measure  = grains.Write[number, *emptypb.Empty]("Sensor", "Measure")
		add      = grains.Write[number, number]("Total", "Add")
	)
	w := grainstest.New(t,
		grains.New("Sensor", grains.OnWrite(measure, func(_ *emptypb.Empty, t *grains.Turn, n number) (*emptypb.Empty, error) {
			grains.SubscribeValues(t, readings, add, "all")
			readings.Append(t, n)
			return new(emptypb.Empty), nil
		})).Keeps(readings),
		grains.New("Total", grains.OnWrite(add, func(total number, t *grains.Turn, n number) (number, error) {
			total.Value += 1000*t.Seq() + n.GetValue()
			return wrapperspb.UInt64(total.GetValue()), nil
		})))
	for _, n := range []uint64{7, 0, 20} {
		if _, err := measure.Call(t.Context(), w, "s", wrapperspb.UInt64(n)); err != nil {
			t.Fatal(err)
		}
	}
	w.Settle()
	if total, err := add.Call(t.Context(), w, "all", wrapperspb.UInt64(0)); total.GetValue() != 6027 {
		t.Errorf("the total is %v, %v; want 6027", total, err)
	}
}
