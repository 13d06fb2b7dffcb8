package actors

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/quern-io/quern/storage"
)

// committer commits the changes of all shards together (group commit). Shards only announce that
// they have changes. The committer asks for the changes when it starts a commit, so the commit
// includes everything that has become dirty by then.
type committer struct {
	store storage.Store
	// pace is the minimum interval between commits. The interval applies only if replies do not
	// wait for commits. Zero means committing as fast as the disk allows.
	pace     time.Duration
	counts   *commitCounts
	activity *activity

	mu       sync.Mutex
	dirty    []*activation    // activations with changes; each is listed at most once
	waiting  []*pendingCommit // at most one per activation
	wake     chan struct{}
	skipPace chan struct{} // ends the pause between two commits
}

// request makes the committer ask an activation for its changes when the next commit starts.
func (k *committer) request(a *activation) {
	k.mu.Lock()
	k.dirty = append(k.dirty, a)
	k.wakeFirst()
}

// enqueue queues a shard's commit. The committer owns the commit until the verdict has been posted
// to the shard.
func (k *committer) enqueue(f *pendingCommit) {
	k.mu.Lock()
	k.waiting = append(k.waiting, f)
	k.wakeFirst()
}

// wakeFirst unlocks mu, and wakes the committer if the entry just added is the only entry in the
// queue.
func (k *committer) wakeFirst() {
	first := len(k.dirty)+len(k.waiting) == 1
	k.mu.Unlock()
	if first {
		signal(k.wake)
	}
}

// askAll requests a commit from each shard that has announced changes. It returns a slice for
// reuse as the argument of the next call.
func (k *committer) askAll(spare []*activation) []*activation {
	k.mu.Lock()
	asked := k.dirty
	k.dirty = spare[:0]
	k.mu.Unlock()
	for _, a := range asked {
		a.post(a.gate.onAsked)
	}
	clear(asked) // The slice is reused, and must not keep ended activations alive.
	return asked
}

// take removes and returns the queued commits.
func (k *committer) take(spare []*pendingCommit) []*pendingCommit {
	k.mu.Lock()
	defer k.mu.Unlock()
	taken := k.waiting
	k.waiting = spare[:0]
	return taken
}

// gatherRounds is the maximum number of times that gather yields.
const gatherRounds = 4

// gather yields to other goroutines for as long as they keep adding changes, because a sync costs
// the same for one shard as for many. On an idle machine it returns immediately.
func (k *committer) gather() {
	for n := range gatherRounds {
		before := k.size()
		runtime.Gosched()
		if k.size() == before && n > 0 {
			return
		}
	}
}

func (k *committer) size() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.dirty) + len(k.waiting)
}

func (k *committer) commitAll(ctx context.Context) {
	var (
		batches []storage.Batch
		asked   []*activation
		commits []*pendingCommit
	)
	for {
		for k.size() == 0 {
			if !receive(ctx, k.wake) {
				return
			}
		}
		k.gather()
		if asked = k.askAll(asked); len(asked) > 0 {
			k.gather() // give busy shards time to respond
		}
		if commits = k.take(commits); len(commits) == 0 {
			continue
		}
		batches = batches[:0]
		for _, f := range commits {
			batches = append(batches, f.batch)
			k.counts.records.Add(uint64(len(f.batch.Records)))
		}
		began := time.Now()
		verdicts := k.store.Commit(ctx, batches)
		k.counts.observe(time.Since(began), len(commits))
		k.activity.commit(time.Since(began))
		for i, f := range commits {
			f.verdict = verdicts[i]
			if f.verdict.Status != storage.Done {
				k.counts.failed.Add(1)
			}
			f.activation.post(f.complete)
		}
		clear(commits)
		if k.pace > 0 && !pause(ctx, k.pace, k.skipPace) {
			return
		}
	}
}

// commitNow ends the pause between two commits.
func (k *committer) commitNow() { signal(k.skipPace) }
