package messaging

import (
	"slices"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// TestCrowdReturnsSoonAfterAnOutage has a limit that lets nobody pass for an hour, and always names a second.
func TestCrowdReturnsSoonAfterAnOutage(t *testing.T) {
	t.Parallel()
	const waiters = 20
	var (
		crowds Crowds
		limit  kind.Limit
	)
	returns := make([]int64, waiters)
	for now := int64(0); now < time.Hour.Milliseconds(); now = slices.Min(returns) {
		delay := crowds.Delay(limit, now, time.Second)
		if delay > waiters*time.Second {
			t.Fatalf("after %d ms, a waiter is put off for %v", now, delay)
		}
		returns[slices.Index(returns, now)] = now + delay.Milliseconds()
	}
}
