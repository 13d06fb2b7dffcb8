package collection

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
)

// pause is how many milliseconds a sweep waits after a failure, or after finding that a handler may still
// read the entries.
const pause = int64(time.Second / time.Millisecond)

// SweepShard is what a Sweep needs of its shard.
type SweepShard interface {
	host.Shard

	// ReadGarbage reads the page at a key in the table of garbage, or the first page. Any goroutine may call it.
	ReadGarbage(ctx context.Context, from []byte) (*Garbage, error)
	// Delete adds the deletion of a page to the next commit. It reports whether that has changed the commit,
	// and whether it has stopped at entries that a handler may still read.
	Delete(found *Garbage) (changed, inUse bool)
}

// Sweep is the progress of the sweep in one activation. Its methods must be called in a turn, unless they say
// otherwise.
type Sweep struct {
	// Invariant: the phase is committing only while a commit is in flight.
	phase phase
	// due is set if there may be garbage at or after cursor.
	due bool
	// incoming is set if the commit in flight stores new garbage.
	incoming bool
	cursor   []byte
	// restarts counts the calls of StartOver. A page that was read before such a call is dropped.
	restarts uint64
	// retryAt is the time on the shard's clock at which a paused sweep resumes, or 0 if the sweep is not
	// paused. Any goroutine may read this field.
	retryAt atomic.Int64
	shard   SweepShard
}

type phase uint8

const (
	idle           phase = iota
	reading              // the next page is being read
	awaitingCommit       // the page waits for the next commit
	committing           // the page is in the commit in flight
)

// Init prepares the sweep of a new activation.
func (sw *Sweep) Init(s SweepShard) { sw.shard = s }

// Resume makes the sweep look for garbage, when the shard begins to serve or at the time RetryAt.
func (sw *Sweep) Resume() {
	sw.retryAt.Store(0)
	sw.due = true
}

// RetryAt returns the time on the shard's clock at which to call Resume, or 0. Any goroutine may call it.
func (sw *Sweep) RetryAt() int64 { return sw.retryAt.Load() }

// Busy reports whether a page is in progress or due.
func (sw *Sweep) Busy() bool { return sw.phase != idle || sw.due }

// Committing reports whether the commit in flight deletes a page.
func (sw *Sweep) Committing() bool { return sw.phase == committing }

// Continue starts to read the next page, if one is due.
func (sw *Sweep) Continue() {
	if sw.due && sw.phase == idle {
		sw.read()
	}
}

func (sw *Sweep) read() {
	sw.due = false
	if sw.shard.Stopping() {
		return
	}
	sw.phase = reading
	from := sw.cursor
	restarts := sw.restarts
	sw.shard.Read(func(ctx context.Context) func() {
		found, err := sw.shard.ReadGarbage(ctx, from)
		return func() {
			if restarts == sw.restarts {
				sw.arrived(found, err)
			}
		}
	})
}

// arrived adds the deletion of the page that was just read to the next commit.
func (sw *Sweep) arrived(found *Garbage, err error) {
	s := sw.shard
	sw.phase = idle
	if err != nil {
		s.ReadFailed("cannot read deleted entries to free their space; retrying", err)
	}
	if err != nil || !s.Serving() {
		sw.retryAt.Store(s.Now() + pause)
		return
	}
	if found.Malformed > 0 {
		s.Log().Error("ignored malformed records of deleted entries",
			slog.Any("shard", s.ID()), slog.Int("records", found.Malformed), host.Damaged)
	}
	changed, inUse := s.Delete(found)
	if changed {
		sw.phase = awaitingCommit
	}
	sw.cursor = found.Next
	sw.due = sw.due || found.More
	if inUse {
		sw.retryAt.Store(s.Now() + pause)
	}
}

// Encoded is called when a commit starts. garbage says whether the commit stores new garbage.
func (sw *Sweep) Encoded(garbage bool) {
	sw.incoming = garbage
	if sw.phase == awaitingCommit {
		sw.phase = committing
	}
}

// Committed is called when the commit is durable.
func (sw *Sweep) Committed() {
	if sw.phase == committing {
		sw.phase = idle
	}
	sw.due = sw.due || sw.incoming
	sw.incoming = false
}

// Rollback is called when the commit was not written.
func (sw *Sweep) Rollback() {
	if sw.phase != idle {
		sw.StartOver()
	}
	sw.incoming = false
}

// StartOver drops the page that is in progress, and returns to the first range of garbage. The sweep waits for
// Resume, because otherwise a store that refuses commits would make the shard spin.
func (sw *Sweep) StartOver() {
	sw.phase = idle
	sw.cursor = nil
	sw.due = false
	sw.restarts++
	sw.retryAt.Store(1)
}
