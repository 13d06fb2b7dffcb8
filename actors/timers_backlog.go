package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
)

// Many timers may be due at the same time, for example after an outage or at midnight. If all
// shards ran their timers as fast as possible, calls would have to queue behind the timers for
// store reads and for processors. Shards with a backlog therefore alternate, running one page of
// timers each, and together use half of the processors plus one. So even on two processors, one page
// can be read while the turns of another page run.

// pageTimeout is the longest time that one page may hold up the pages of other shards. A page can
// take longer if it waits for the store or for its shard, or if the machine is busy with calls.
// None of these delays should starve the other shards' timers.
const pageTimeout = 20 * time.Millisecond

// backlog is a shard's entry in the queue Runtime.sweeper.behind. The entry outlives activations, because
// that queue has room for only one entry per shard.
type backlog struct {
	queued bool
	// pageDone, if not nil, is closed when the turns of the shard's current page have run.
	pageDone chan<- struct{}
}

// catchUp lets the shards that have a backlog run their next page, one shard at a time, until ctx
// is done.
func (r *Runtime) catchUp(ctx context.Context) {
	timeout := time.NewTimer(pageTimeout)
	defer timeout.Stop()
	for {
		var s *shard
		select {
		case s = <-r.sweeper.behind:
		case <-ctx.Done():
			return
		}
		through := make(chan struct{})
		s.box.post(func() {
			s.backlog = backlog{pageDone: through}
			s.timers.readPage()
		})
		timeout.Reset(pageTimeout)
		select {
		case <-through:
		case <-timeout.C:
		}
	}
}

// nextPage requests the next page once the turns of the previous page have run. If calls keep the
// shard busy with loads, the sweep requests the page instead.
func (ts *timers) nextPage() {
	s := ts.shard
	if ts.inProgress || s.box.ready.n > 0 || s.residents.busy() || s.dedup.backedUp() {
		return
	}
	if s.backlog.pageDone != nil {
		close(s.backlog.pageDone)
		s.backlog.pageDone = nil
	}
	ts.fallBehind()
}

// fallBehind queues the shard for its next page, if there is one.
func (ts *timers) fallBehind() {
	s := ts.shard
	if ts.cursor != nil && !s.backlog.queued && !ts.inProgress && !s.ownership.stopping() {
		s.backlog.queued = true
		s.rt.sweeper.behind <- s
	}
}

// expireAwaited runs the due timers of grains that have parked calls, without waiting for the
// backlog. Such a call may be waiting for a lock's lease to end, for example.
func (ts *timers) expireAwaited() {
	s := ts.shard
	if !s.ownership.is(serving) {
		return
	}
	for _, g := range s.waits.awaitedGrains() {
		if due, name := g.state.Due(), g.kind.kind.Name(); due != 0 && due <= s.now() {
			ts.runDue(s.rt.kindOf(name), &record.TimerKey{Due: due, Class: record.TableState, Kind: name, Key: g.key})
		}
	}
}
