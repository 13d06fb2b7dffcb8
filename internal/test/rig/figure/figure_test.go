//go:build long

package figure

import (
	"testing"
	"time"
)

func TestWithinTheLimit(t *testing.T) {
	for _, took := range []time.Duration{time.Second, 3 * time.Second, 2 * time.Second} {
		if !Within(t, "pause", took, 3*time.Second) {
			t.Errorf("%v exceeds 3 s", took)
		}
	}
}

func TestAboveTheLimit(t *testing.T) {
	if AtMost(t, "share", 2, 1) {
		t.Error("2 is at most 1")
	}
}

func TestBenchmarksCheckTheLimits(t *testing.T) {
	// A benchmark that fails has no figures.
	for test, want := range map[string]float64{"TestWithinTheLimit": 3000, "TestAboveTheLimit": 0, "TestMissing": 0} {
		result := testing.Benchmark(func(b *testing.B) {
			b.Helper()
			for b.Loop() {
				measure(b, test)
			}
		})
		if failed := result.N == 0; result.Extra["pause-ms"] != want || failed != (want == 0) {
			t.Errorf("%s: got %v, want a pause of %v ms", test, result, want)
		}
	}
}
