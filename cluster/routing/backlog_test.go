package routing_test

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/cluster/routing"
)

// refusedBacklog submits adds to a shard that refuses them, as one does that is starting. It returns
// the node and the count of the adds that have succeeded.
func refusedBacklog(t *testing.T, adds int) (*node, *atomic.Int64) {
	t.Helper()
	n, key := alone(t, nil), keyOf(1, 0)
	n.local.moving.Store(true)
	served := new(atomic.Int64)
	for range adds {
		n.Submit(addOf(key), time.Time{}, completer(func(_ uint64, err error) {
			if err == nil {
				served.Add(1)
			}
		}))
	}
	n.own(1, 7)
	time.Sleep(4 * time.Second)
	return n, served
}

func TestBacklogCausesNoRetryStorm(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const adds = 8000
		n, served := refusedBacklog(t, adds)
		defer n.end(t)
		if tries := n.local.calls.Load(); tries > adds+50 {
			t.Errorf("%d adds were tried %d times", adds, tries)
		}
		n.local.moving.Store(false)
		time.Sleep(400 * time.Millisecond)
		if served.Load() != adds {
			t.Errorf("%d of %d adds have succeeded", served.Load(), adds)
		}
	})
}

func TestBacklogGoesToANewEpochAtOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, served := refusedBacklog(t, 100)
		defer n.end(t)
		synctest.Wait()
		n.local.moving.Store(false)
		n.own(1, 8)
		time.Sleep(15 * time.Millisecond)
		if served.Load() != 100 {
			t.Errorf("%d of 100 adds have succeeded", served.Load())
		}
	})
}

func TestBacklogDoesNotWaitForASlowReply(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n, _ := refusedBacklog(t, 100)
		defer n.end(t)
		accepted := make(chan hung, 100)
		n.local.hang.Store(&accepted)
		time.Sleep(900 * time.Millisecond)
		if len(accepted) != 100 {
			t.Errorf("%d of 100 adds have reached the shard", len(accepted))
		}
	})
}

func TestRefusedBacklogExpires(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		n, _ := refusedBacklog(t, 100)
		defer n.end(t)
		time.Sleep(routing.MaxRetryTime + 250*time.Millisecond - time.Since(began))
		if n.Queued() != 0 {
			t.Errorf("%d adds are still queued", n.Queued())
		}
	})
}
