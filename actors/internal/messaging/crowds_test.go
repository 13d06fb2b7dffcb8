package messaging

import (
	"container/heap"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

// drain lets a crowd pass a limit that admits some calls in each second, once it has opened. It returns the number of
// tries, and the second of the last pass.
func drain(waiters, perSecond int, opens int64) (tries int, ended int64) {
	var crowds Crowds
	due := make(returnTimes, waiters)
	second, used := int64(0), 0
	for len(due) > 0 {
		now := due[0]
		heap.Pop(&due)
		tries++
		if now/1000 != second {
			second, used = now/1000, 0
		}
		if used < perSecond && second >= opens {
			used++
			crowds.Passed(kind.Limit{})
			continue
		}
		heap.Push(&due, now+crowds.Delay(kind.Limit{}, now, time.Duration(1000-now%1000)*time.Millisecond).Milliseconds())
	}
	return tries, second
}

func TestCrowdUsesItsLimitWithFewTries(t *testing.T) {
	t.Parallel()
	for _, perSecond := range []int{1, 10, 100} {
		for _, waiters := range []int{200, 20_000} {
			tries, ended := drain(waiters, perSecond, 0)
			if ideal := int64(waiters / perSecond); tries > 12*waiters || ended > ideal+ideal/20+1 {
				t.Errorf("%d waiters at %d a second took %d tries and %d s", waiters, perSecond, tries, ended)
			}
		}
	}
}

func TestCrowdFollowsALimitThatOpens(t *testing.T) {
	t.Parallel()
	const waiters, opens = 1000, 600
	if tries, ended := drain(waiters, waiters, opens); tries > 30*waiters || ended > 2*opens+1 {
		t.Errorf("the waiters took %d tries and %d s", tries, ended)
	}
}
