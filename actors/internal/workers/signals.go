package workers

import (
	"context"
	"time"
)

// Signal sends on a buffered channel, unless the channel is full.
func Signal(to chan<- struct{}) {
	select {
	case to <- struct{}{}:
	default:
	}
}

// Receive waits for a channel. It returns false if ctx ends first.
func Receive(ctx context.Context, from <-chan struct{}) bool {
	select {
	case <-from:
		return true
	case <-ctx.Done():
		return false
	}
}

// Pause waits for d, or for a signal on skip, which may be nil. It returns false if ctx ends first.
func Pause(ctx context.Context, d time.Duration, skip <-chan struct{}) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-skip:
	case <-ctx.Done():
		return false
	}
	return true
}
