package workers

import "context"

// Receive waits for a channel. It returns false if ctx ends first.
func Receive(ctx context.Context, from <-chan struct{}) bool {
	select {
	case <-from:
		return true
	case <-ctx.Done():
		return false
	}
}
