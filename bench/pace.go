package bench

import (
	"runtime"
	"time"
)

// In an idle Go program, a timer fires up to a millisecond late, which would show up as latency. A
// sleep system call returns only about 80 µs late. A wait therefore starts with a timer, continues
// with short sleeps, and ends by yielding in a loop.
const (
	timerSlack = 2 * time.Millisecond
	sleepSlack = 100 * time.Microsecond
)

// pause returns after d or when stop is closed.
func pause(d time.Duration, stop <-chan struct{}) {
	end := time.Now().Add(d)
	if d > timerSlack {
		t := time.NewTimer(d - timerSlack)
		defer t.Stop()
		select {
		case <-t.C:
		case <-stop:
			return
		}
	}
	for {
		switch remaining := time.Until(end); {
		case remaining <= 0:
			return
		case remaining > sleepSlack:
			sleep(remaining - sleepSlack)
		default:
			runtime.Gosched()
		}
	}
}
