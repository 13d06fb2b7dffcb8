package grainstest_test

import (
	"iter"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestWatchAndFollowInAWorld(t *testing.T) {
	t.Parallel()
	var (
		chimes = grains.NewFeed[int]("Clock", "chimes").Public()
		chime  = grains.Write[int, int]("Clock", "Chime")
		total  = grains.Read[struct{}, int]("Clock", "Total")
	)
	w := grainstest.New(t, grains.New("Clock",
		grains.OnWrite(chime, func(_ *struct{}, t *grains.Turn, hour int) (int, error) {
			chimes.Append(t, hour)
			chime.Send(t, t.Key(), hour+1, grains.After(time.Hour))
			return hour, nil
		}),
		grains.OnRead(total, func(_ *struct{}, t *grains.View, _ struct{}) (sum int, _ error) {
			for e := range chimes.After(t, 0) {
				sum += e.Value
			}
			return sum, nil
		}),
	).Keeps(chimes))
	nextEntry, stopEntries := iter.Pull2(chimes.Follow(t.Context(), w, "a", 0))
	defer stopEntries()
	nextTotal, stopTotals := iter.Pull2(total.Watch(t.Context(), w, "a", struct{}{}))
	defer stopTotals()

	if _, err := chime.Call(t.Context(), w, "a", 1); err != nil {
		t.Fatal(err)
	}
	var previous time.Time
	for hour := 1; hour <= 3; hour++ {
		e, err, _ := nextEntry()
		if e.Seq != uint64(hour) || e.Value != hour || err != nil || hour > 1 && e.Time.Sub(previous) != time.Hour {
			t.Fatalf("hour %d: got the entry %v, %v", hour, e, err)
		}
		if sum, err, _ := nextTotal(); sum != hour*(hour+1)/2 || err != nil {
			t.Fatalf("hour %d: got the total %d, %v", hour, sum, err)
		}
		previous = e.Time
		w.Crash()
		w.Advance(time.Hour)
	}
}
