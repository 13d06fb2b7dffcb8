package actors

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/entries"
	"github.com/quern-io/quern/actors/internal/host"
)

// entrySweep is the progress of the sweep that deletes the entries of cleared, trimmed and deleted
// collections. The sweep takes one bounded step per commit. The ranges to delete are listed in the
// store, so each activation continues where the previous activation stopped.
type entrySweep struct {
	phase sweepPhase
	// due is set if there may be garbage at or after cursor.
	due    bool
	cursor []byte
	// incoming is set if the commit in flight stores new garbage.
	incoming bool
	// round is incremented by each rollback. A step that was read before a rollback is dropped.
	round uint64
	// retryAt is the time on the shard's clock at which a paused sweep resumes, or 0 if the sweep
	// is not paused. The sweeper reads this field.
	retryAt atomic.Int64
}

type sweepPhase uint8

const (
	sweepIdle       sweepPhase = iota
	sweepReading               // the next step is being read
	sweepLogged                // the step waits for the next commit
	sweepCommitting            // the step is in the commit in flight
)

// sweepRetry is how many milliseconds a sweep pauses after a failure, or after finding that a
// handler may still read the entries.
const sweepRetry = int64(time.Second / time.Millisecond)

func (sw *entrySweep) encoded(garbage bool) {
	if sw.incoming = garbage; sw.phase == sweepLogged {
		sw.phase = sweepCommitting
	}
}

func (sw *entrySweep) committed() {
	if sw.phase == sweepCommitting {
		sw.phase = sweepIdle
	}
	sw.due, sw.incoming = sw.due || sw.incoming, false
}

// restart is called after a rollback, and makes the sweep start over at the sweeper's next tick.
// If the sweep restarted immediately, a store that refuses commits would make the shard spin.
func (sw *entrySweep) restart() {
	if sw.phase != sweepIdle {
		sw.startOver()
	}
	sw.incoming = false
}

// startOver drops the step that is in progress, and returns to the first range of garbage.
func (sw *entrySweep) startOver() {
	sw.phase = sweepIdle
	sw.cursor = nil
	sw.due = false
	sw.round++
	sw.retryAt.Store(1)
}

// start is called when the shard begins to serve. It makes the sweep look for garbage that an
// earlier activation left behind.
func (cs *collections) start() { cs.sweep.due = cs.shard.rt.keepsCollections() }

// busy reports whether a step of the sweep is in progress or due.
func (cs *collections) busy() bool { return cs.sweep.phase != sweepIdle || cs.sweep.due }

// retryDue reports whether a paused sweep should resume. Any goroutine may call it.
func (cs *collections) retryDue() bool {
	at := cs.sweep.retryAt.Load()
	return at != 0 && at <= cs.shard.clock.seen()
}

// retry resumes a paused sweep.
func (cs *collections) retry() {
	cs.sweep.retryAt.Store(0)
	cs.sweep.due = true
}

// continueSweep starts to read the next step of the sweep, if one is due.
func (cs *collections) continueSweep() {
	s, sw := cs.shard, &cs.sweep
	if !sw.due || sw.phase != sweepIdle {
		return
	}
	if sw.due = false; s.ownership.stopping() {
		return
	}
	sw.phase = sweepReading
	from, round := sw.cursor, sw.round
	s.activation.readStore(func(ctx context.Context) func() {
		found, err := cs.entries.ReadGarbage(ctx, from)
		return func() {
			if round == sw.round {
				cs.sweepStep(found, err)
			}
		}
	})
}

// sweepStep adds the deletion of the garbage that was just read to the next commit.
func (cs *collections) sweepStep(found *entries.Garbage, err error) {
	s, sw := cs.shard, &cs.sweep
	sw.phase = sweepIdle
	if err != nil {
		s.logFailedRead("cannot read deleted entries to free their space; retrying", err)
	}
	if err != nil || !s.ownership.is(serving) {
		sw.retryAt.Store(s.now() + sweepRetry)
		return
	}
	if found.Malformed > 0 {
		s.rt.log.Error("ignored malformed records of deleted entries", slog.Any("shard", s.id), slog.Int("records", found.Malformed), host.Damaged)
	}
	size, held := cs.entries.Sweep(found)
	if size > 0 {
		s.gate.charge(size)
		sw.phase = sweepLogged
	}
	sw.cursor, sw.due = found.Next, sw.due || found.More
	if held {
		sw.retryAt.Store(s.now() + sweepRetry)
	}
}
