package duration

import (
	"math"
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"0": 0, "90s": 90 * time.Second, "7d": 7 * day, "1.5d": 36 * time.Hour, "+1d12h": 36 * time.Hour, "-1d1s": -day - time.Second,
	} {
		if got, err := Parse(text); got != want || err != nil {
			t.Errorf("%s: got %v, %v, want %v", text, got, err, want)
		}
	}
	for _, text := range []string{"", "7", "d", ".d", "7 days", "1d5", "1d-1h", "1h1d", "1d1d", "106752d", "106751d24h"} {
		if got, err := Parse(text); err == nil {
			t.Errorf("%q: got %v", text, got)
		}
	}
}

func TestFormatIsParsed(t *testing.T) {
	t.Parallel()
	for d, want := range map[time.Duration]string{
		time.Minute: "1m0s", day: "24h0m0s", 3650 * day: "3650d", -2*day - time.Second: "-2d1s", math.MaxInt64: "106751d23h47m16.854775807s",
	} {
		if back, err := Parse(Format(d)); Format(d) != want || back != d || err != nil {
			t.Errorf("%v: got %s, which is %v, %v; want %s", d, Format(d), back, err, want)
		}
	}
}
