package grains_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

// TestRefusedEntryIsStuck has a publisher without a handler for refusals. One of its subscribers exists, and the other
// refuses its first entry.
func TestRefusedEntryIsStuck(t *testing.T) {
	t.Parallel()
	var fixed atomic.Bool
	w := grainstest.New(t,
		grains.New("Paper", grains.OnWrite(editPaper, func(_ *paper, t *grains.Turn, _ int) (struct{}, error) {
			issues.Subscribe(t, receive, "present")
			issues.Append(t, "first")
			issues.Subscribe(t, receive, "absent")
			issues.Append(t, "bad")
			issues.Append(t, "last")
			return struct{}{}, nil
		})).Keeps(issues),
		grains.New("Reader",
			grains.OnWrite(receive, func(r *reader, _ *grains.Turn, e grains.Entry[string]) (struct{}, error) {
				if e.Value == "bad" && !fixed.Load() {
					return struct{}{}, errNotInterested
				}
				r.Got = append(r.Got, e.Seq)
				return struct{}{}, nil
			}),
			grains.OnRead(showReader, func(r *reader, _ *grains.View, _ struct{}) (reader, error) { return *r, nil })))
	if _, err := editPaper.Call(t.Context(), w, "p", 0); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	if stuck := w.Stuck(); len(stuck) != 1 || stuck[0].To != "Reader/present" || !strings.Contains(stuck[0].Error, "NOT_INTERESTED") {
		t.Errorf("stuck: %v", stuck)
	}
	fixed.Store(true)
	w.Advance(time.Hour)
	for key, want := range map[string][]uint64{"present": {1, 2, 3}, "absent": nil} {
		if r, err := showReader.Call(t.Context(), w, key, struct{}{}); !slices.Equal(r.Got, want) || err != nil {
			t.Errorf("%s has got %v, %v; want %v", key, r.Got, err, want)
		}
	}
}
