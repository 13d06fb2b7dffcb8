package idempotency

import (
	"strconv"
	"testing"
)

// TestKeyFilter checks that a filter has no false negatives, even after it has reached its size
// limit. Below that limit, the filter must be small and have few false positives.
func TestKeyFilter(t *testing.T) {
	t.Parallel()
	const keys = 200_000
	for _, tt := range []struct{ limit, wantBytes, wantWrong int }{
		{64 << 20, 6 * keys, keys / 100},
		{4096, 4096, keys},
	} {
		f, wrong := NewFilter(0, tt.limit), 0
		for i := range keys {
			f.Add(strconv.Itoa(i))
		}
		for i := range keys {
			if !f.MayContain(strconv.Itoa(i)) {
				t.Fatalf("limit %d: key %d is missing", tt.limit, i)
			}
			if f.MayContain(strconv.Itoa(keys + i)) {
				wrong++
			}
		}
		if bytes := f.Bytes(); bytes > tt.wantBytes || wrong > tt.wantWrong {
			t.Errorf("limit %d: %d bytes and %d wrong answers, want at most %d and %d", tt.limit, bytes, wrong, tt.wantBytes, tt.wantWrong)
		}
	}
}
