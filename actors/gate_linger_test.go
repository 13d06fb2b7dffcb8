package actors_test

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

const remoteCommit = 2 * time.Millisecond

// newRemoteRig returns a runtime on a shared store with slow commits, and the count of those commits.
func newRemoteRig(t *testing.T) (*rig, *atomic.Int64) {
	t.Helper()
	store, commits := faultstore.Durable(64), new(atomic.Int64)
	r := newRig(t, faultstore.Witness{Store: store})
	store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
		commits.Add(1)
		pass(remoteCommit)
		return call.Do()
	})
	return r, commits
}

// TestCommitsWaitForAnsweredCallers starts two groups of callers half a commit apart. Without a wait, they would
// take turns.
func TestCommitsWaitForAnsweredCallers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const calls = 50
		r, commits := newRemoteRig(t)
		var callers sync.WaitGroup
		for i, key := range r.keysApart(12) {
			callers.Go(func() {
				pass(time.Duration(i%2) * remoteCommit / 2)
				for range calls {
					pass(remoteCommit / 10)
					if _, err := r.counter(key).Add(t.Context(), 1); err != nil {
						t.Error(err)
					}
				}
			})
		}
		callers.Wait()
		if n := commits.Load(); n > calls*3/2 {
			t.Errorf("%d commits for %d calls of each caller", n, calls)
		}
	})
}

// TestCommitsStopWaitingInVain sends bursts whose callers do not return. A single call follows each.
func TestCommitsStopWaitingInVain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, _ := newRemoteRig(t)
		keys, delayed := r.keysApart(13), 0
		add := func(key string) {
			if _, err := r.counter(key).Add(t.Context(), 1); err != nil {
				t.Error(err)
			}
		}
		for range 200 {
			var burst sync.WaitGroup
			for _, key := range keys[1:] {
				burst.Go(func() { add(key) })
			}
			burst.Wait()
			began := time.Now()
			add(keys[0])
			if time.Since(began) > remoteCommit {
				delayed++
			}
			pass(10 * remoteCommit)
		}
		if delayed > 10 {
			t.Errorf("%d of 200 calls were delayed", delayed)
		}
	})
}
