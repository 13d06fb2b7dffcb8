//go:build !shiftedclock

package clock

import "time"

// TimeOfDay returns the time of day at t, which must come from time.Now.
func TimeOfDay(t time.Time) time.Time { return t }
