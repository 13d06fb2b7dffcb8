package telemetry

import (
	"math"
	"math/bits"
	"time"
)

// Histogram counts durations in exponential buckets. Bucket i counts the durations below 2^i
// microseconds that fit in no lower bucket, and the last bucket also counts all longer ones.
// Counts are fractional because each sample stands for many operations.
type Histogram [28]float64

// Add counts a duration n times.
func (h *Histogram) Add(d time.Duration, n float64) {
	h[min(bits.Len64(uint64(max(0, d)/time.Microsecond)), len(h)-1)] += n
}

// Merge adds counts, as returned by [Histogram.Counts], to h.
func (h *Histogram) Merge(counts []uint64) {
	for i, n := range counts {
		h[i] += float64(n)
	}
}

// Counts returns the rounded count of each bucket, without trailing zeros.
func (h *Histogram) Counts() []uint64 {
	var counts []uint64
	for i, n := range h {
		if n >= 0.5 {
			counts = append(counts, make([]uint64, i+1-len(counts))...)
			counts[i] = uint64(math.Round(n))
		}
	}
	return counts
}

// Quantile returns the q-quantile, in seconds, of counts as returned by [Histogram.Counts]. It
// interpolates within a bucket, and returns 0 if all counts are zero.
func Quantile(counts []uint64, q float64) float64 {
	total := uint64(0)
	for _, n := range counts {
		total += n
	}
	remaining := q * float64(total)
	for i, n := range counts {
		remaining -= float64(n)
		if n > 0 && remaining <= 0 {
			return math.Exp2(float64(i)+remaining/float64(n)) * 1e-6
		}
	}
	return 0
}
