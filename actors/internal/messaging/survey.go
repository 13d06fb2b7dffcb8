package messaging

import (
	"bytes"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/wake"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// When a shard is activated, a survey reads all its inboxes once, to find the messages that have
// failed or were refused. An index of those messages would avoid the scan, but earlier releases
// would not keep the index up to date. One goroutine surveys all shards, a page at a time, and
// calls do not wait for the survey.
//
// Release 0.2.0 could lose the timer of an inbox, whose messages then waited until the next one
// arrived. So the survey also writes the timers of overdue inboxes again. A needless timer is harmless.
//
// Only a timer ends an inbox of a dropped kind. Queued tasks and kept refusals have none, so the survey writes one.

const (
	// pageRecords and pageBytes limit one scan.
	pageRecords = 1000
	pageBytes   = 4 << 20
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
	// The mutex of the table protects this map.
	outdated map[kind.Address]bool
}

// Run runs the pending surveys until ctx ends.
func (n *Monitor) Run(ctx context.Context) {
	for workers.Receive(ctx, n.pending) {
		for !n.runPending(ctx) {
			if !wake.After(surveyRetry, ctx.Done()) {
				return
			}
		}
	}
}

// runPending runs the pending surveys, and reports whether all of them have succeeded.
func (n *Monitor) runPending(ctx context.Context) (finished bool) {
	finished = true
	for i := range n.tables {
		t := n.tables[i].Load()
		v := t.pendingSurvey()
		if v == nil {
			continue
		}
		if err := t.runSurvey(ctx, v); err != nil {
			n.cfg.Log.DebugContext(ctx, "cannot count failed messages; retrying", slog.Int("shard", i), slog.Any("err", err))
			finished = false
		}
	}
	return finished
}

// runSurvey scans the shard's inboxes. It does not run in a turn.
func (t *FailedMessages) runSurvey(ctx context.Context, v *survey) (err error) {
	paused := t.node.cfg.Paused()
	now := t.shard.Seen()
	found := make(map[kind.Address]FailureSummary)
	overdue := make(map[kind.Address]int64)
	visit := func(grain kind.Address, msg *storev1.MessageRecord) {
		scheduled := !record.Kept(msg)
		queued := msg.GetTask().GetTicket() != 0
		if due := msg.GetNextAtMs(); scheduled && !queued && due < now-overdueAfter && len(overdue) < overdueLimit {
			overdue[grain] = host.Earlier(overdue[grain], due)
		}
		if (queued || !scheduled) && len(overdue) < overdueLimit && t.node.cfg.Dropped(grain.Kind) {
			overdue[grain] = host.Earlier(overdue[grain], now)
		}
		if paused && scheduled && record.FirstDue(msg) <= now {
			t.node.logOverdue(ctx, grain, msg)
		}
		if crashes.ParkedWithoutEvidence(msg) {
			t.shard.Post(func() { t.shard.Unpark(grain) })
		}
		if record.FailedOrRefused(msg) {
			sum := found[grain]
			sum.Add(msg, record.FirstDue(msg))
			found[grain] = sum
		}
	}
	for from := []byte{record.TableMail}; from != nil && t.pendingSurvey() == v; {
		from, err = t.readPage(ctx, from, visit)
		if err != nil {
			return err
		}
	}
	if len(overdue) > 0 {
		t.shard.Post(func() {
			if t.shard.Serving() {
				t.shard.RewriteTimers(overdue)
			}
		})
	}
	t.surveyed(v, found)
	return nil
}

// readPage visits one page of messages, starting at the given key. It returns the first key of
// the next page, or nil after the last page. It reports and skips corrupt records.
func (t *FailedMessages) readPage(ctx context.Context, from []byte, visit func(kind.Address, *storev1.MessageRecord)) (next []byte, _ error) {
	var records, size int
	err := host.Scan(ctx, t.shard, from, []byte{record.TableMail + 1}, func(key, value []byte) bool {
		records++
		if records > pageRecords || size > pageBytes {
			next = bytes.Clone(key)
			return false
		}
		size += len(value)
		msg := new(storev1.MessageRecord)
		err := record.DecodeMessage(value, msg)
		kindName, grainKey, ok := record.ParseMailKey(key)
		if !ok {
			err = record.ErrKey
		}
		if err != nil {
			t.shard.Log().ErrorContext(ctx, "message record ignored", slog.Any("shard", t.shard.ID()),
				slog.String("kind", kindName), slog.String("key", grainKey), slog.Any("err", err), host.Damaged)
			return true
		}
		visit(kind.Address{Kind: kindName, Key: grainKey}, msg)
		return true
	})
	return next, err
}

// A node that starts paused logs its overdue messages, because their handlers may have crashed the process.

// overdueLogged is the number of overdue messages that are logged at level Info, per method and
// per minute. Further overdue messages are logged at level Debug, because many messages are overdue
// after an outage.
const overdueLogged = 20

// overdueLog counts the overdue messages that were logged. Its methods may be called concurrently.
type overdueLog struct {
	mu     sync.Mutex
	since  time.Time
	logged map[[2]string]int // by kind and method
}

// level counts an overdue message, and returns the level at which to log it.
func (p *overdueLog) level(msg *storev1.MessageRecord) slog.Level {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now := time.Now(); now.Sub(p.since) >= time.Minute {
		p.since = now
		p.logged = make(map[[2]string]int)
	}
	method := [2]string{msg.GetKind(), msg.GetMethod()}
	p.logged[method]++
	if p.logged[method] > overdueLogged {
		return slog.LevelDebug
	}
	return slog.LevelInfo
}

// logOverdue logs an overdue message that waits at a paused grain.
func (n *Monitor) logOverdue(ctx context.Context, at kind.Address, msg *storev1.MessageRecord) {
	level := n.overdueLog.level(msg)
	if !n.cfg.Log.Enabled(ctx, level) {
		return
	}
	n.cfg.Log.LogAttrs(ctx, level, "overdue message is waiting because grains are paused; run quern grain resume to deliver it",
		slog.String("kind", at.Kind), slog.String("key", at.Key), slog.String("method", msg.GetMethod()),
		slog.String("id", record.MessageID(msg)), slog.String("from", msg.GetFromKind()+"/"+msg.GetFromKey()))
}
