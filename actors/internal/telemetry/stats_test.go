package telemetry_test

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/actors/internal/telemetry"
)

func TestQuantile(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		counts []uint64
		q      float64
		want   float64
	}{
		{nil, 0.5, 0},
		{[]uint64{0, 0, 10}, 1, 4e-6},
		{[]uint64{0, 0, 10}, 0.5, 4e-6 / math.Sqrt2},
		{[]uint64{0, 99, 0, 0, 1}, 0.99, 2e-6},
		{[]uint64{0, 99, 0, 0, 1}, 1, 16e-6},
	} {
		if got := telemetry.Quantile(test.counts, test.q); math.Abs(got-test.want) > 1e-9 {
			t.Errorf("%v of %v is %v, want %v", test.q, test.counts, got, test.want)
		}
	}
}

func TestHistogram(t *testing.T) {
	t.Parallel()
	var h telemetry.Histogram
	h.Add(-time.Second, 1)
	h.Add(3*time.Microsecond, 1.6)
	h.Add(time.Millisecond, 0.4) // rounds to zero
	h.Merge([]uint64{1})
	if got, want := h.Counts(), []uint64{2, 0, 2}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	h.Add(time.Hour, 1)
	if h[len(h)-1] != 1 {
		t.Errorf("an hour is not in the last bucket: %v", h)
	}
}

// TestTopKeys hides one hot key among more cold keys than the table holds, for long enough that
// the weights would overflow without rescaling.
func TestTopKeys(t *testing.T) {
	t.Parallel()
	var keys telemetry.TopKeys
	var now time.Duration
	for i := range 30_000 {
		now += 250 * time.Millisecond
		keys.Add("counter", "hot", 25, now)
		keys.Add("counter", fmt.Sprint("cold", i), 1, now)
	}
	if top := keys.Top(now); len(top) == 0 || len(top) > telemetry.MaxTop || top[0].Key != "hot" || math.Abs(top[0].Rate-100) > 2 {
		t.Errorf("got %v, want hot first with a rate of 100", top)
	}
	if rate := keys.Rate(now); !(math.Abs(rate-104) <= 2) {
		t.Errorf("total rate is %v, want 104", rate)
	}
	if top := keys.Top(now + 5*time.Minute); len(top) != 0 {
		t.Errorf("got %v after five idle minutes", top)
	}
}
