package reach_test

import (
	"testing"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/internal/test/rig/reach"
)

// recorder counts errors instead of failing its test.
type recorder struct {
	testing.TB

	errors int
}

func (r *recorder) Errorf(string, ...any) { r.errors++ }

func TestWant(t *testing.T) {
	set := metrics.NewSet()
	set.NewGauge(string(reach.Fetch), func() float64 { return 2 })
	set.NewGauge(string(reach.Holds), func() float64 { return 0 })
	for p, want := range map[reach.Path]int{reach.Fetch: 0, reach.Holds: 1, reach.Eviction: 1} {
		r := &recorder{TB: t}
		reach.Want(r, set, p)
		if r.errors != want {
			t.Errorf("%s: got %d errors, want %d", p, r.errors, want)
		}
	}
}

func TestMark(t *testing.T) {
	var taken, missed recorder
	t.Run("marks", func(t *testing.T) {
		taken.TB, missed.TB = t, t
		reach.Mark(&taken, "taken")()
		reach.Mark(&missed, "missed")
	})
	if taken.errors != 0 || missed.errors != 1 {
		t.Errorf("got %d errors for a path that was taken, and %d for one that was not", taken.errors, missed.errors)
	}
}
