package commit

import (
	"context"
	"runtime"
	"time"

	"github.com/quern-io/quern/internal/sys/wake"
)

// This file has the four ways in which a committer waits before a commit.

// await waits until a source has changes. It returns false if ctx ends first.
func (k *Committer) await(ctx context.Context) bool {
	if !k.wakeAfter(1) {
		return true
	}
	select {
	case <-k.wake:
		return true
	case <-ctx.Done():
		return false
	}
}

// wakeAfter asks for a signal on k.wake as soon as n sources have changes. It returns false if they
// already have.
func (k *Committer) wakeAfter(n int) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.wakeAt = 0
	if k.length() < n {
		k.wakeAt = n
	}
	return k.wakeAt != 0
}

// maxYields is the maximum number of times that gather yields.
const maxYields = 4

// gather yields to other goroutines for as long as they keep adding changes, because a sync costs
// the same for one shard as for many. On an idle machine it returns immediately.
func (k *Committer) gather() {
	for n := range maxYields {
		before := k.queued()
		runtime.Gosched()
		if k.queued() == before && n > 0 {
			return
		}
	}
}

// A commit over the network costs far more than its writes. Callers that wait for each reply would fall into
// two groups, of which one waits at the gate while the other is being committed. So under load, the committer
// waits briefly for the callers that it has just answered; see package linger.
const (
	lingerFrom  = 3  // a commit of fewer shards shows no load
	lingerUntil = 64 // once this many shards have changes, the next commit is large enough
	// lingerLimit is the longest wait. No wait is longer than the last commit took.
	lingerLimit = 3 * time.Millisecond
)

// awaitAnswered waits until two fifths as many shards have new changes as the last group had. The argument
// queued is the number of shards that had changes before that group's replies were sent.
func (k *Committer) awaitAnswered(last groupStats, queued int) {
	answered := last.shards
	if !k.lanes.lingers || answered < lingerFrom || queued >= lingerUntil || !k.backoff.Allow() {
		return
	}
	if !k.wakeAfter(queued + answered*2/5) {
		k.backoff.Returned()
		return
	}
	timer := time.NewTimer(min(last.inStore, lingerLimit))
	defer timer.Stop()
	select {
	case <-k.wake:
		k.backoff.Returned()
	case <-timer.C:
		k.backoff.TimedOut()
	}
}

// Replies do not wait for a store that is not durable, so a shard that restarts after a bug loses the
// writes that it has acknowledged since its last commit. These constants weigh that loss against the
// cost of encoding the same states again and again.
const (
	interval     = 50 * time.Millisecond // the pause between two commits
	pacedBytes   = 256 << 10             // the size that all shards together aim to commit per interval
	maxIntervals = 20                    // the most intervals that one commit spans
)

// Postpones reports whether a commit of the given size should wait for another interval, if the store is
// not durable. The argument asked counts the calls of [Source.Collect] for this commit, including the
// current one, and shards is that method's argument.
func Postpones(bytes, asked, shards int) bool {
	return asked < maxIntervals && bytes > asked*pacedBytes/shards
}

// pace waits for one interval, or for a call of Hurry. It returns false if ctx ends first.
func (k *Committer) pace(ctx context.Context) bool {
	timer := time.NewTimer(interval)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-k.hurry:
		return true
	case <-ctx.Done():
		return false
	}
}

// Hurry ends the pause between two commits to a store that is not durable. If the committer is not
// pausing, it skips its next pause.
func (k *Committer) Hurry() { wake.Signal(k.hurry) }
