//go:build !linux

package machine

// RelaxTimers does nothing, because only Linux has a timer slack.
func RelaxTimers() {}
