// Package wake lets goroutines sleep until they are canceled or signaled, and signal each other.
package wake

import "time"

// After sleeps for d. It returns false if stop, which is usually ctx.Done(), is closed first.
func After(d time.Duration, stop <-chan struct{}) bool { return AfterOrSignal(d, nil, stop) }

// AfterOrSignal is like [After], but also returns true as soon as it receives from signal, which may be nil.
// If d is not positive, it only checks stop.
func AfterOrSignal(d time.Duration, signal, stop <-chan struct{}) bool {
	if d <= 0 {
		select {
		case <-stop:
			return false
		default:
			return true
		}
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-signal:
	case <-stop:
		return false
	}
	return true
}

// Signal puts a signal into a buffered channel, unless one is already waiting there.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
