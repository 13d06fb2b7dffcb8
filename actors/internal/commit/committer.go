package commit

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/sys/linger"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

// A Source is a shard, as its committer sees it. The methods of different sources may be called concurrently, and
// must not wait for a shard that is busy. The argument now is a recent time since [Config.Origin], which
// saves each shard a reading of the clock.
type Source interface {
	// Collect asks for the changes that the source has announced to k. The source may encode them into the
	// buffer shared. The argument shards is the number of sources that are asked for this group.
	Collect(now time.Duration, k *Committer, shared *Buffer, shards int) Response
	// Deliver passes on the store's verdict on the source's commit.
	Deliver(now time.Duration, verdict storage.Verdict)
}

// Response is the result of [Source.Collect].
type Response uint8

const (
	// Collected means that the source has submitted its commit, or has none to submit now.
	Collected Response = iota
	// Postponed means that the source wants to be asked again after the next interval. It is allowed only
	// if the store is not durable; see [Postpones].
	Postponed
	// Busy means that the source will submit its commit as soon as it can.
	Busy
)

// Commit is the commit of one shard on its way to the store.
type Commit struct {
	Source Source
	Batch  storage.Batch
	// Calls is the number of calls that waited for the commit when it started.
	Calls int
	// Awaited is set if something outside the node's shards waits for the commit.
	Awaited bool
	// UsesReserve lets the commit use the reserve of a full disk even if it adds data.
	UsesReserve bool
}

// Committer commits the changes of one lane's shards. Its methods may be called concurrently, and by a
// source that the committer is calling.
type Committer struct {
	// recentlyAwaited is the most awaited commits that a recent group had. It halves with each further group.
	recentlyAwaited atomic.Int64

	lanes   *Lanes
	backoff linger.Backoff // belongs to the committer's goroutine

	mu        sync.Mutex
	announced []Source // each source at most once
	submitted []Commit // at most one for each source
	refused   []Source // their commits belong to broken joints, and have no verdict yet
	joints    uint64   // the number of joints that have been completed
	// wakeAt is the total length of the three lists at which wake is signaled, or 0.
	// Invariant: it is 0, or greater than that length.
	wakeAt int
	// watched has the joints whose windows ticker checks. Invariant: ticker is running unless the list is empty.
	watched []*joint
	ticker  *time.Timer

	wake  chan struct{}
	hurry chan struct{} // ends the pause between two commits
}

// manyCallers is the number of awaited commits in a group above which its sync counts as well shared.
const manyCallers = 4

// SharesSyncs reports whether the recent groups have each served the callers of many shards.
func (k *Committer) SharesSyncs() bool { return k.recentlyAwaited.Load() > manyCallers }

// Announce makes the committer ask a source for its changes when the next commit starts.
func (k *Committer) Announce(source Source) {
	k.mu.Lock()
	k.announced = append(k.announced, source)
	k.unlockAndWake()
}

// Submit queues a commit. Its records must not change until the source has the verdict.
func (k *Committer) Submit(c Commit) {
	k.mu.Lock()
	k.submitted = append(k.submitted, c)
	k.unlockAndWake()
}

func (k *Committer) unlockAndWake() {
	notify := k.wakeAt != 0 && k.length() >= k.wakeAt
	if notify {
		k.wakeAt = 0
	}
	k.mu.Unlock()
	if notify {
		wake.Signal(k.wake)
	}
}

// queued returns the number of sources that have changes.
func (k *Committer) queued() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.length()
}

// length is like queued, but k.mu must be held.
func (k *Committer) length() int { return len(k.announced) + len(k.submitted) + len(k.refused) }

func (k *Committer) now() time.Duration { return time.Since(k.lanes.cfg.Origin) }

// run commits one group after another until ctx ends.
func (k *Committer) run(ctx context.Context) {
	g := newGroup(k)
	alone := false // the last commit served at most one call, and nothing arrived meanwhile
	for k.await(ctx) {
		if !alone { // each yield wakes another thread
			k.gather()
		}
		postponed := g.collect()
		g.seal()
		g.write(ctx)
		queued := k.queued()
		last := g.deliver()
		if last.shards > 0 {
			alone = last.calls <= 1 && k.queued() == 0
			k.awaitAnswered(last, queued)
		}
		pauses := k.lanes.paced && (last.shards > 0 || postponed)
		if pauses && !k.pace(ctx) {
			return
		}
	}
}
