package commit

import (
	"context"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/sys/linger"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
)

// A Source is a shard, as its committer sees it. The methods are called on the committer's goroutine, and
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
}

// Committer commits the changes of one lane's shards. Its methods may be called concurrently, and by a
// source that the committer is calling.
type Committer struct {
	lanes *Lanes

	// These fields belong to the committer's goroutine.
	// Invariant: between two cycles, they refer to no source and to no record. The slices are reused,
	// and must not keep ended activations in memory.
	asked   []Source
	group   []Commit // the commits that are being written
	batches []storage.Batch
	// Invariant: only commits of the current group refer to this buffer.
	shared  Buffer
	backoff linger.Backoff

	mu        sync.Mutex
	announced []Source // each source at most once
	submitted []Commit // at most one for each source
	refused   []Source // their commits belong to broken joints, and have no verdict yet
	joints    uint64   // the number of joints that have been completed
	// wakeAt is the total length of the three lists at which wake is signaled, or 0.
	// Invariant: it is 0, or greater than that length.
	wakeAt int

	wake  chan struct{}
	hurry chan struct{} // ends the pause between two commits
}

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
	alone := false // the last commit served at most one call, and nothing arrived meanwhile
	for k.await(ctx) {
		if !alone { // each yield wakes another thread
			k.gather()
		}
		postponed := k.collect()
		if len(k.group) > 0 {
			verdicts, took := k.write(ctx)
			queued := k.queued()
			calls := k.deliver(verdicts)
			alone = calls <= 1 && k.queued() == 0
			k.awaitAnswered(queued, took)
		}
		k.shared.Reset()
		pauses := k.lanes.paced && (len(k.group) > 0 || postponed)
		if pauses && !k.pace(ctx) {
			return
		}
	}
}

// collect asks the sources that have announced changes for their commits, and makes all submitted commits
// the group. It reports whether a source has postponed its commit.
func (k *Committer) collect() (postponed bool) {
	k.mu.Lock()
	k.asked, k.announced = k.announced, k.asked[:0]
	anyRefused := len(k.refused) > 0
	k.mu.Unlock()
	if anyRefused {
		k.deliverRefusals()
	}

	now := k.now()
	busy := false
	for _, source := range k.asked {
		response := source.Collect(now, k, &k.shared, len(k.asked))
		if response == Postponed {
			postponed = true
			k.Announce(source)
		}
		if response == Busy {
			busy = true
		}
	}
	clear(k.asked)
	if busy {
		k.gather() // give the busy sources time to respond
	}

	k.mu.Lock()
	k.group, k.submitted = k.submitted, k.group[:0]
	k.mu.Unlock()
	return postponed
}

// write commits the group to the store. It also returns how long that took.
func (k *Committer) write(ctx context.Context) ([]storage.Verdict, time.Duration) {
	records := 0
	k.batches = k.batches[:0]
	for i := range k.group {
		batch := &k.group[i].Batch
		k.batches = append(k.batches, *batch)
		records += len(batch.Records)
	}
	k.lanes.records.Add(uint64(records))

	defer clear(k.batches)
	if l := k.lanes.cfg.Listener; l != nil {
		defer l.End(l.Begin(), k.batches)
	}
	began := time.Now()
	verdicts := k.lanes.cfg.Store.Commit(ctx, k.batches)
	took := time.Since(began)
	k.lanes.cfg.Observe(took, len(k.group))
	retryShrinking(ctx, k.lanes.cfg.Store, k.batches, verdicts)
	return verdicts, took
}

// deliver gives each source of the group its verdict. It returns the number of calls that the group
// has served.
func (k *Committer) deliver(verdicts []storage.Verdict) (calls int) {
	now := k.now()
	for i := range k.group {
		if verdicts[i].Status != storage.Done {
			k.lanes.failed.Add(1)
		}
		c := &k.group[i]
		c.Source.Deliver(now, verdicts[i])
		calls += c.Calls
	}
	clear(k.group)
	return calls
}
