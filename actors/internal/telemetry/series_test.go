package telemetry

import "testing"

func TestSizeBucket(t *testing.T) {
	t.Parallel()
	for bytes, want := range map[int]int{1: 0, 64: 0, 65: 1, 256: 1, 257: 2, 1 << 20: 7, 1<<20 + 1: 8, 1 << 30: 8} {
		if got := sizeBucket(bytes); got != want {
			t.Errorf("a state of %d bytes is in bucket %d, want %d", bytes, got, want)
		}
	}
}
