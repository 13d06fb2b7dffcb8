// Package wake lets the goroutines of a store sleep and wake each other. It is part of Quern's engine;
// programs do not import it.
package wake

import "time"

// After sleeps for d. It returns false if stop is closed first.
func After(d time.Duration, stop <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-stop:
		return false
	}
}

// Signal puts a signal into a buffered channel, unless one is already waiting there.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
