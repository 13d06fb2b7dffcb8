package command

import (
	"testing"
	"time"
)

func TestAmountText(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		done, total int64
		unit        string
		passed      time.Duration
		want        string
	}{
		{0, 0, "keys", 0, "x 0 keys"},
		{500, 0, "keys", 2 * time.Second, "x 500 keys, 250 keys/s"},
		{50_000, 200_000, "keys", 2 * time.Second, "x 50000 of 200000 keys, 25000 keys/s, 6 s left"},
		{200_100, 200_000, "keys", 2 * time.Second, "x 200100 of 200100 keys, 100050 keys/s, 0 s left"},
		{1_200_000_000, 3_400_000_000, "B", 6 * time.Second, "x 1.2 of 3.4 GB, 200 MB/s, 11 s left"},
		{12_000, 0, "B", 0, "x 12 kB"},
	} {
		if got := amountText("x", tt.done, tt.total, tt.unit, tt.passed); got != tt.want {
			t.Errorf("%q, want %q", got, tt.want)
		}
	}
}
