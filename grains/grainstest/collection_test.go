package grainstest_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// TestHandlersWithCollectionsRunTwice checks that a World runs a handler twice if a real node
// might do so, and that only the last run counts.
func TestHandlersWithCollectionsRunTwice(t *testing.T) {
	t.Parallel()
	var (
		counts = grains.NewTable[string, int]("Tally", "counts")
		events = grains.NewFeed[string]("Tally", "events")
		add    = grains.Write[string, int]("Tally", "Add")
		slow   = grains.Write[string, int]("Tally", "Slow")
		note   = grains.Write[string, time.Time]("Tally", "Note")
		oldest = grains.Read[string, time.Time]("Tally", "Oldest")
		runs   int
	)
	count := func(t grains.AnyTurn, name string) (int, error) {
		runs++
		n, _ := counts.Get(t, name)
		counts.Put(t, name, n+1)
		return n + 1, nil
	}
	w := grainstest.New(t, grains.New("Tally",
		grains.OnWrite(add, func(_ *struct{}, t *grains.Turn, name string) (int, error) { return count(t, name) }),
		grains.OnWrite(slow, func(_ *struct{}, t *grains.SlowTurn, name string) (int, error) { return count(t, name) }),
		grains.OnWrite(note, func(_ *struct{}, t *grains.Turn, text string) (time.Time, error) {
			runs++
			events.Append(t, text)
			return t.Now(), nil
		}),
		grains.OnRead(oldest, func(_ *struct{}, t *grains.View, _ string) (at time.Time, _ error) {
			runs++
			for e := range events.Backward(t) {
				at = e.Time
			}
			return at, nil
		}),
	).Keeps(counts, events))

	for i, m := range []grains.WriteMethod[string, int]{add, slow, add} {
		runs = 0
		if n, err := m.Call(t.Context(), w, "a", "x"); fmt.Sprint(n, runs, err) != fmt.Sprint(i+1, 2, nil) {
			t.Errorf("call %d returned %d, %v after %d runs; want %d after 2 runs", i+1, n, err, runs, i+1)
		}
	}
	runs = 0
	appended, err := note.Call(t.Context(), w, "a", "x")
	if err != nil || runs != 1 {
		t.Errorf("a handler that only appends ran %d times: %v", runs, err)
	}
	w.Advance(time.Hour)
	if at, err := oldest.Call(t.Context(), w, "a", ""); !at.Equal(appended) || runs != 3 || err != nil {
		t.Errorf("the read returned %v, %v after %d runs; want %v after 2 runs", at, err, runs-1, appended)
	}
}
