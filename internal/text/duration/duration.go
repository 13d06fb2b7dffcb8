// Package duration parses and formats durations like package time, but also supports days. A day
// is 24 hours.
package duration

import (
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"
)

const day = 24 * time.Hour

// withDays captures the sign, the number of days, and the smaller units that follow.
var withDays = regexp.MustCompile(`^([-+]?)([\d.]+)d([\d.].*)?$`)

// Parse is like [time.ParseDuration], but also accepts the unit "d", which must come first: 7d,
// 1.5d or 1d12h.
func Parse(text string) (time.Duration, error) {
	d, ok := parse(text)
	if !ok {
		return 0, fmt.Errorf("expected duration but got %q; examples are 90s, 1h30m and 7d", text)
	}
	return d, nil
}

func parse(text string) (d time.Duration, ok bool) {
	parts := withDays.FindStringSubmatch(text)
	if parts == nil {
		d, err := time.ParseDuration(text)
		return d, err == nil
	}
	hours, err := time.ParseDuration(parts[2] + "h")
	if err == nil && parts[3] != "" {
		d, err = time.ParseDuration(parts[3])
	}
	if err != nil || hours > (math.MaxInt64-d)/24 {
		return 0, false
	}
	d += 24 * hours
	if parts[1] == "-" {
		d = -d
	}
	return d, true
}

// Format is like [time.Duration.String], but uses days for 48 hours or more: 7d or 2d12h0m0s.
func Format(d time.Duration) string {
	if d.Abs() < 2*day {
		return d.String()
	}
	text := fmt.Sprintf("%dd", int64(d/day))
	if rest := d % day; rest != 0 {
		text += strings.TrimPrefix(rest.String(), "-")
	}
	return text
}
