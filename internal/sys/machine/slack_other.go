//go:build !linux

package machine

import "time"

// RelaxTimers does nothing, because only Linux has a timer slack.
func RelaxTimers(time.Duration) {}
