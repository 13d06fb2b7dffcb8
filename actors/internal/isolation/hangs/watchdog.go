package hangs

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/internal/kind"
)

const (
	// longAfter is the time after which a handler is logged for blocking its shard.
	longAfter = time.Second
	// AbandonAfter is the time after which the run of an ordinary handler is abandoned.
	AbandonAfter = 5 * time.Second
	// abandonAgainAfter replaces AbandonAfter on a shard while any handler of the node is contained. Two hangs contain a
	// whole kind, so a kind blocks a shard for at most the sum of the two durations.
	abandonAgainAfter = 3 * time.Second
)

// Watchdog times the calls that one shard makes into the program's code. All times are offsets from one
// origin, which the caller chooses. The zero value is ready to use.
type Watchdog struct {
	call  uint64       // the number of the call that Check has last seen
	since atomic.Int64 // when Check first saw that call

	confined atomic.Bool // see SetConfined

	mu        sync.Mutex
	abandoned []*abandonedRun // the calls that were taken and have not returned, in ascending order; guarded by mu
}

type abandonedRun struct {
	Run
	call uint64
}

// SetConfined says whether the next calls get the short limit of confined code; see [Node.Confine].
func (w *Watchdog) SetConfined(confined bool) { w.confined.Store(confined) }

// Check takes the shard away from a call that has passed its limit, and returns that call's run and the limit. The
// caller then owns the shard, and must abandon the run. Otherwise the run is nil. Only one goroutine may call Check.
func (w *Watchdog) Check(n *Node, calls *kind.Outside, now time.Duration) (_ *Run, limit time.Duration) {
	running := calls.Running()
	if running == 0 {
		return nil, 0
	}
	if running != w.call {
		w.call = running
		w.since.Store(int64(now))
		return nil, 0
	}
	switch {
	case !n.AnyContained():
		limit = AbandonAfter
	case w.confined.Load():
		limit = confinedLimit
	default:
		limit = abandonAgainAfter
	}
	if w.Took(now) >= min(longAfter, limit) {
		calls.Note(running)
	}
	w.mu.Lock() // so that Returned finds the run, however soon the call returns
	defer w.mu.Unlock()
	if w.Took(now) < limit || !calls.Take(running) {
		return nil, 0
	}
	run := &abandonedRun{call: running}
	w.abandoned = append(w.abandoned, run)
	return &run.Run, limit
}

// Stalls reports whether the call that Check has last seen is still running, and has been for the given time. Only
// the goroutine that calls Check may call it.
func (w *Watchdog) Stalls(calls *kind.Outside, now, atLeast time.Duration) bool {
	return w.call != 0 && calls.Running() == w.call && w.Took(now) >= atLeast
}

// Took returns for how long the call that Check has last seen has been running.
func (w *Watchdog) Took(now time.Duration) time.Duration { return now - time.Duration(w.since.Load()) }

// Returned is called by the goroutine of a call that was taken, when that call ends. The argument is the number of
// the last call before its turn.
func (w *Watchdog) Returned(n *Node, last uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if at := slices.IndexFunc(w.abandoned, func(run *abandonedRun) bool { return run.call > last }); at >= 0 {
		n.End(&w.abandoned[at].Run)
		w.abandoned = slices.Delete(w.abandoned, at, at+1)
	}
}
