package data_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

// loopGrains is more than the first page of a loop holds.
const loopGrains = 130

// TestLoopMeetsEachGrainOnce moves each grain that a loop yields to the far end of the loop's range.
func TestLoopMeetsEachGrainOnce(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		index grains.Index[order, rank]
		in    grains.Range[rank]
		// If restarts is set, the node restarts before the second page.
		restarts bool
	}{
		"forward":     {index: byRank},
		"backward":    {index: byRank, in: grains.Range[rank]{Backward: true}},
		"keys only":   {index: byRank, in: grains.Range[rank]{KeysOnly: true}},
		"a condition": {index: byRank.Where("Cents", "<", 5000)},
		"a set":       {index: byRank.Where("City", "in", []string{"Oslo", "Rome"})},
		"a restart":   {index: byRank, restarts: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
				r.Deploy(orders(ranks))
				for i := range loopGrains {
					r.set(fmt.Sprint(i), order{City: "Oslo", Cents: int64(i)})
				}
				step := int64(1000)
				if tt.in.Backward {
					step = -step
				}
				met := make(map[string]bool)
				for m, err := range tt.index.Scan(t.Context(), r, tt.in) {
					if err != nil || met[m.Key] {
						t.Fatalf("after %d grains, the loop yields %s at %v, with the error %v", len(met), m.Key, m.Value, err)
					}
					met[m.Key] = true
					r.set(m.Key, order{City: "Oslo", Cents: m.Value.Cents + step})
					if tt.restarts && len(met) == 50 {
						r.Deploy(orders(ranks))
					}
				}
				if len(met) != loopGrains {
					t.Errorf("the loop has met %d of %d grains", len(met), loopGrains)
				}
			})
		})
	}
}

// TestLoopYieldsEachValueThatAGrainKeeps gives each grain values that are pages apart.
func TestLoopYieldsEachValueThatAGrainKeeps(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		// change is the state that a grain gets at its first match, or nil.
		change *order
		want   []string
	}{
		"unchanged":             {nil, []string{"a", "c", "e"}},
		"another field changes": {&order{Paid: true, Labels: []string{"a", "c", "e"}}, []string{"a", "c", "e"}},
		"one value moves":       {&order{Labels: []string{"b", "c", "e"}}, []string{"a", "c", "e"}},
		"one value is lost":     {&order{Labels: []string{"a", "d", "e"}}, []string{"a", "e"}},
	} {
		for _, keysOnly := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", keys only ", keysOnly), func(t *testing.T) {
				t.Parallel()
				bubble.Run(t, withShards(2), func(t *testing.T, r *rig) {
					r.Deploy(orders(labels))
					for i := range loopGrains {
						r.set(fmt.Sprint(i), order{Labels: []string{"e", "a", "c"}})
					}
					got := make(map[string][]string)
					for m, err := range byLabel.Scan(t.Context(), r, grains.Range[string]{KeysOnly: keysOnly}) {
						if err != nil {
							t.Fatal(err)
						}
						got[m.Key] = append(got[m.Key], m.Value)
						if tt.change != nil && m.Key == "0" { // the first match of the loop
							r.set(m.Key, *tt.change)
						}
					}
					if !slices.Equal(got["0"], tt.want) {
						t.Errorf("the first grain appears for %q, want %q", got["0"], tt.want)
					}
					for i := 1; i < loopGrains; i++ {
						if values := got[fmt.Sprint(i)]; !slices.Equal(values, []string{"a", "c", "e"}) {
							t.Fatalf("the unchanged grain %d appears for %q", i, values)
						}
					}
				})
			})
		}
	}
}

// TestBoundPassesTheCursor moves the end of a range, as "the last 24 hours" does, beyond the last match of the previous page.
func TestBoundPassesTheCursor(t *testing.T) {
	t.Parallel()
	for _, shards := range []uint32{1, 4} {
		bubble.Run(t, withShards(shards), func(_ *testing.T, r *rig) {
			r.Deploy(orders(debts))
			at := func(hour int) time.Time { return time.Date(2030, 1, 31, hour, 0, 0, 0, time.UTC) }
			for hour := range 6 {
				r.set(fmt.Sprint(hour), order{Placed: at(hour)})
			}
			unpaid, keys := byDebt.Where("Paid", "=", false), grains.ByKey[order]("Order")
			wantEmptyLastPage(r, unpaid.Where("Placed", ">=", at(0)), unpaid.Where("Placed", ">=", at(5)), grains.Range[debt]{Backward: true})
			wantEmptyLastPage(r, unpaid.Where("Placed", "<", at(9)), unpaid.Where("Placed", "<", at(1)), grains.Range[debt]{KeysOnly: true})
			wantEmptyLastPage(r, keys.Where("", "<=", "9"), keys.Where("", "<=", "0"), grains.Range[string]{})
			wantEmptyLastPage(r, keys.Where("", ">=", "0"), keys.Where("", ">=", "5"), grains.Range[string]{Backward: true})
		})
	}
}

// wantEmptyLastPage continues a page of three matches with a narrower selection.
func wantEmptyLastPage[K comparable](r *rig, wide, narrow grains.Index[order, K], in grains.Range[K]) {
	r.t.Helper()
	_, next, err := wide.Page(r.t.Context(), r, in, 3)
	if err != nil || next == "" {
		r.t.Fatalf("the first page has the cursor %q and the error %v", next, err)
	}
	in.After = next
	if rest, next, err := narrow.Page(r.t.Context(), r, in, 3); len(rest) > 0 || next != "" || err != nil {
		r.t.Errorf("%+v: got %v, %q and the error %v, want an empty last page", in, rest, next, err)
	}
}
