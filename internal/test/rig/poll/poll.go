// Package poll waits for conditions that send no signal when they become true.
package poll

import (
	"context"
	"testing"
	"time"
)

const interval = 5 * time.Millisecond

// Until calls the given function every few milliseconds until it returns true. If ctx ends first,
// Until returns the context's error.
func Until(ctx context.Context, done func() bool) error {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	for !done() {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// Within is like [Until], but fails the test if the function has not returned true within the
// timeout. The failure message is "timed out waiting until" followed by the argument condition.
func Within(tb testing.TB, timeout time.Duration, condition string, done func() bool) {
	tb.Helper()
	// Ignore the cancellation of the test's context, which has already ended if a cleanup function
	// calls Within.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(tb.Context()), timeout)
	defer cancel()
	if Until(ctx, done) != nil {
		tb.Fatalf("timed out waiting until %s (%v)", condition, timeout)
	}
}
