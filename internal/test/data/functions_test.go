package data_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/bubble"
)

func TestEqualValuesCountOnce(t *testing.T) {
	t.Parallel()
	bubble.Run(t, withShards(1), func(t *testing.T, r *rig) {
		r.Deploy(orders(cities, labels))
		o := order{Labels: slices.Repeat([]string{"red", "blue"}, 35)}
		for i := range grains.MaxIndexValues - 3 {
			o.Labels = append(o.Labels, fmt.Sprint(i))
		}
		r.set("a", o)
		o.Labels = append(o.Labels, "one too many")
		_, err := set.Call(t.Context(), r, "a", o)
		wantError(t, err, failure.Limit, "too many index values")
	})
}

// TestChangedFunctionRebuildsItsIndex changes a function so that only the last grains get other values.
func TestChangedFunctionRebuildsItsIndex(t *testing.T) {
	t.Parallel()
	lowered := grains.OnIndex(byCity, func(o *order) []string { return []string{strings.ToLower(o.City)} })
	for _, pause := range []time.Duration{0, time.Minute} {
		bubble.Run(t, withShards(8), func(t *testing.T, r *rig) {
			r.Deploy(orders(cities))
			for i := range 50 {
				r.set(fmt.Sprint("a", i), order{City: "rome"})
			}
			r.set("y", order{City: "Oslo"})
			r.set("z", order{City: "Oslo"})
			r.wantIn("Oslo", "y z")
			r.Deploy(orders(lowered))
			if pause > 0 { // no query has to ask for it
				bubble.Pass(pause)
				for _, entry := range r.records('i') {
					if strings.Contains(string(entry.Key), "Oslo") {
						t.Errorf("the index still has %q", entry.Key)
					}
				}
			}
			r.wantIn("oslo", "y z")
			r.wantIn("Oslo", "")
		})
	}
}
