package commit_test

import (
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/internal/sys/parallel"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// The tests in this file change settings of the process, so they are not parallel.

// TestWorkIsSpreadOnlyIfThatPays has 32 shards that always have changes.
func TestWorkIsSpreadOnlyIfThatPays(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	for name, row := range map[string]struct {
		processors   int
		encode, sync time.Duration
		workers      int
	}{
		"two processors": {processors: 2, encode: time.Millisecond, sync: time.Millisecond, workers: 1},
		"little work":    {processors: 4, encode: time.Microsecond, sync: time.Microsecond, workers: 1},
		"much work":      {processors: 4, encode: time.Millisecond, sync: time.Millisecond, workers: 4},
	} {
		runtime.GOMAXPROCS(row.processors)
		synctest.Test(t, func(t *testing.T) {
			var (
				mu                sync.Mutex
				encoding, workers int
			)
			store := faultstore.Durable(1)
			store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
				pass(row.sync)
				return done(call.Batches)
			})
			encode := func() {
				mu.Lock()
				encoding++
				workers = max(workers, encoding)
				mu.Unlock()
				pass(row.encode)
				mu.Lock()
				encoding--
				mu.Unlock()
			}
			lanes, _ := start(t, store, 0)
			var sources sync.WaitGroup
			for range 32 {
				sources.Add(1)
				lanes.Of(0).Announce(&hotShard{lane: lanes.Of(0), commits: 8, encode: encode, done: sources.Done})
			}
			sources.Wait()
			if workers != row.workers {
				t.Errorf("%s: %d workers, want %d", name, workers, row.workers)
			}
		})
	}
}

// hotShard is a source that has new changes after each verdict, up to a number of commits.
type hotShard struct {
	lane         *commit.Committer
	commits      int
	encode, done func()
}

func (h *hotShard) Collect(_ time.Duration, k *commit.Committer, _ *commit.Buffer, _ int) commit.Response {
	h.encode()
	k.Submit(commit.Commit{Source: h, Calls: 100})
	return commit.Collected
}

func (h *hotShard) Deliver(time.Duration, storage.Verdict) {
	h.commits--
	if h.commits > 0 {
		h.lane.Announce(h)
	} else {
		h.done()
	}
}

func TestEveryWriteOnceAndInOrderOnManyWorkers(t *testing.T) {
	defer parallel.Randomize(parallel.Randomize(true))
	testEveryWriteOnceAndInOrder(t)
}

// TestManyWorkersKeepJointsWhole also checks that the store has one call at a time.
func TestManyWorkersKeepJointsWhole(t *testing.T) {
	defer parallel.Randomize(parallel.Randomize(true))
	synctest.Test(t, func(t *testing.T) {
		const members = 3
		var calls atomic.Int32
		store := faultstore.Durable(1)
		store.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			want(t, calls.Add(1), 1)
			defer calls.Add(-1)
			before := fmt.Sprint(call.Batches)
			pass(time.Millisecond)
			want(t, fmt.Sprint(call.Batches), before)
			for first := 0; first < len(call.Batches); first += members {
				want(t, storage.JointEnd(call.Batches, first), first+members)
			}
			return done(call.Batches)
		})
		_, shards := start(t, store, 4*members)
		var callers sync.WaitGroup
		for first := 0; first < len(shards); first += members {
			callers.Go(func() {
				for range 50 {
					result, verdicts := join(0, shards[first:first+members]...)
					want(t, result, commit.Joined)
					for _, verdict := range verdicts {
						want(t, <-verdict, storage.Done)
					}
				}
			})
		}
		callers.Wait()
	})
}

// TestNobodyWaitsForWorkersWithoutAProcessor lets only the caller of a loop run, until the loop has ended.
func TestNobodyWaitsForWorkersWithoutAProcessor(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(4))
	synctest.Test(t, func(t *testing.T) {
		var workers []func()
		iterations := 0
		loop := parallel.Loop{
			Body: func(int, int) {
				iterations++
				pass(time.Millisecond)
			},
			Go: func(worker func()) { workers = append(workers, worker) },
		}
		loop.Run(10) // measures the cost
		want(t, loop.Run(10), false)
		for _, late := range workers {
			late()
		}
		want(t, len(workers), 2)
		want(t, iterations, 20)
	})
}
