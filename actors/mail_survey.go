package actors

import (
	"bytes"
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/workers"
)

// When a shard is activated, a survey reads all its inboxes once, to find the messages that have
// failed or were refused. An index of those messages would avoid the scan, but earlier releases
// would not keep the index up to date. One goroutine surveys all shards, a page at a time, and
// calls do not wait for the survey.
//
// Release 0.2.0 could lose the timer of an inbox, whose messages then waited until the next one
// arrived. So the survey also writes the timers of overdue inboxes again. A needless timer is harmless.

const (
	surveyPage  = 1000 // records per page
	surveyRetry = time.Second
	// A message is overdue if it should have been processed overdueAfter milliseconds ago. A survey
	// writes at most overdueLimit timers, and leaves any others to the shard's next activation.
	overdueAfter = int64(time.Minute / time.Millisecond)
	overdueLimit = 1000
)

// survey is the scan of the inboxes for one activation of a shard.
type survey struct {
	done chan struct{} // closed when the survey is finished or obsolete
	// outdated holds the grains whose failures were changed by a commit after the activation began.
	// The mutex of the shard's failureTable protects this map.
	outdated map[keyID]bool
}

// beginSurvey requests a survey of the shard. A node without user-defined kinds needs no survey.
func (ml *mail) beginSurvey() {
	s := ml.shard
	if !slices.ContainsFunc(s.rt.kinds, func(k kindInfo) bool { return k.userCode }) {
		return
	}
	ml.failures.reset(&survey{done: make(chan struct{}), outdated: make(map[keyID]bool)})
	workers.Signal(s.rt.mail.surveys)
}

// surveyAll runs the pending surveys until ctx ends.
func (r *Runtime) surveyAll(ctx context.Context) {
	for workers.Receive(ctx, r.mail.surveys) {
		for !r.surveyPending(ctx) {
			if !workers.Pause(ctx, surveyRetry, nil) {
				return
			}
		}
	}
}

// surveyPending runs the pending surveys, and reports whether all surveys succeeded.
func (r *Runtime) surveyPending(ctx context.Context) (finished bool) {
	finished = true
	for _, s := range r.shards {
		a := s.published.Load()
		ml := &a.mail
		v := ml.failures.pending()
		if v == nil {
			continue
		}
		if err := ml.survey(ctx, a, v); err != nil {
			r.log.DebugContext(ctx, "cannot count failed messages; retrying", slog.Any("shard", s.id), slog.Any("err", err))
			finished = false
		}
	}
	return finished
}

// survey scans the shard's inboxes. It does not run in a turn.
func (ml *mail) survey(ctx context.Context, a *activation, v *survey) (err error) {
	s := ml.shard
	found, paused, now := make(map[keyID]inboxFailure), s.rt.mail.startsPaused.Load(), s.clock.seen()
	overdue := make(map[keyID]int64)
	visit := func(id keyID, msg *message) {
		if due := msg.GetNextAtMs(); !msg.kept() && !msg.queued() && due < now-overdueAfter && len(overdue) < overdueLimit {
			overdue[id] = host.Earlier(overdue[id], due)
		}
		if paused && !msg.kept() && msg.firstDue() <= now {
			s.rt.logOverdue(ctx, "overdue message is waiting because grains are paused; run quern grain resume to deliver it", id, msg)
		}
		if msg.failedOrRefused() {
			one := found[id]
			one.add(msg, msg.firstDue())
			found[id] = one
		}
	}
	for from := []byte{record.TableMail}; from != nil && ml.failures.pending() == v; {
		if from, err = s.rt.surveyPage(ctx, s.id, from, visit); err != nil {
			return err
		}
	}
	ml.failures.surveyed(v, found)
	if len(overdue) > 0 {
		a.post(func() {
			if s.ownership.is(serving) {
				ml.overdue = overdue
			}
		})
	}
	return nil
}

// surveyPage visits one page of messages, starting at the given key. It returns the first key of
// the next page, or nil after the last page. It reports and skips corrupt records.
func (r *Runtime) surveyPage(ctx context.Context, shard uint32, from []byte, visit func(keyID, *message)) (next []byte, err error) {
	records, size := 0, 0
	err = r.scanRecords(ctx, shard, from, []byte{record.TableMail + 1}, func(key, value []byte) bool {
		records++
		if records > surveyPage || size > commitBytes {
			next = bytes.Clone(key)
			return false
		}
		size += len(value)
		msg, err := decodeMessage(0, value)
		kind, grainKey, ok := record.ParseMailKey(key)
		if !ok {
			err = record.ErrKey
		}
		if err != nil {
			r.log.ErrorContext(ctx, "message record ignored", slog.Any("shard", shard), slog.String("kind", kind), slog.String("key", grainKey), slog.Any("err", err), host.Damaged)
			return true
		}
		visit(keyID{kind, grainKey}, msg)
		return true
	})
	return next, err
}
