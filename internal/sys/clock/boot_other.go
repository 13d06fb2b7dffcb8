//go:build !linux

package clock

import "time"

var start = time.Now()

// SinceBoot returns the time since the process started, according to the monotonic clock. On some
// systems that clock stops while the machine sleeps.
func SinceBoot() time.Duration { return time.Since(start) }
