//go:build shiftedclock

package clock

import (
	"os"
	"time"
)

// shift is how far the clock is ahead.
var shift = func() time.Duration {
	d, err := time.ParseDuration(os.Getenv("SHIFTED_CLOCK"))
	if err != nil {
		return 0
	}
	return d
}()

// TimeOfDay returns the time of day at t, which must come from time.Now.
func TimeOfDay(t time.Time) time.Time { return t.Round(0).Add(shift) }
