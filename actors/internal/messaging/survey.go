package messaging

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/isolation/crashes"
	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/sys/wake"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// When a shard is activated, a survey finds the messages that have failed or were refused. It reads the inboxes that
// the shard's proof lists, and those that the proof does not cover yet (see inventory.go). One goroutine surveys all
// shards, a page at a time, and calls do not wait for the survey.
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
	// inherited is the proof of the previous owner. The survey waits while it is nil.
	inherited atomic.Pointer[proof.Mail]
}

// loadProof adopts the stored proof. That must not wait for the surveys of other shards, because the proof becomes
// void if the activation ends first.
func (t *FailedMessages) loadProof(v *survey) {
	t.shard.Read(func(ctx context.Context) func() {
		var stored proof.Stored[proof.Mail]
		err := host.Scan(ctx, t.shard, record.MailProofKey(), append(record.MailProofKey(), 0), func(_, value []byte) bool {
			stored = proof.Decode[proof.Mail](value)
			return false
		})
		return func() {
			if err != nil || !stored.HoldsIn(t.shard.PreviousEpoch()) {
				stored.Proof = nothingProved()
			}
			t.inventory.adopt(stored.Proof, stored.Epoch != 0)
			v.inherited.Store(&stored.Proof)
			wake.Signal(t.node.pending)
		}
	})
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
		if v == nil || v.inherited.Load() == nil {
			continue
		}
		if err := t.runSurvey(ctx, v); err != nil && !errors.Is(err, errObsolete) {
			n.cfg.Log.DebugContext(ctx, "cannot count failed messages; retrying", slog.Int("shard", i), slog.Any("err", err))
			finished = false
		}
	}
	return finished
}

// surveyRun is one try of a survey. Its methods do not run in a turn.
type surveyRun struct {
	table  *FailedMessages
	survey *survey
	paused bool
	now    int64

	found   map[kind.Address]FailureSummary
	overdue map[kind.Address]int64
	// read describes the messages that the inventory has not been told of.
	read contents
}

// runSurvey scans the shard's inboxes. It does not run in a turn.
func (t *FailedMessages) runSurvey(ctx context.Context, v *survey) error {
	r := &surveyRun{
		table: t, survey: v, paused: t.node.cfg.Paused(), now: t.shard.Seen(),
		found: make(map[kind.Address]FailureSummary), overdue: make(map[kind.Address]int64),
	}
	known := *v.inherited.Load()
	if r.paused { // the operator needs all overdue messages
		known = nothingProved()
	}
	prefixes := slices.Clone(known.Failed)
	for _, name := range t.node.cfg.Dropped {
		prefixes = append(prefixes, record.AppendKindPrefix(nil, record.TableMail, name))
	}
	for _, prefix := range prefixes {
		if known.Unread != nil && bytes.Compare(prefix, known.Unread) >= 0 {
			continue
		}
		if err := r.scan(ctx, prefix, record.PrefixEnd(prefix), func([]byte) {}); err != nil {
			return err
		}
		if !r.read.failed[string(prefix)] {
			t.shard.Post(func() { t.inventory.resolveInherited(string(prefix)) })
		}
	}
	if err := r.scan(ctx, known.Unread, []byte{record.TableMail + 1}, r.reached); err != nil {
		return err
	}
	t.shard.Post(func() {
		if len(r.overdue) > 0 && t.shard.Serving() {
			t.shard.RewriteTimers(r.overdue)
		}
		if len(r.overdue) == 0 || (len(r.overdue) < overdueLimit && t.shard.Serving()) {
			t.inventory.advance(r.read, nil)
		}
	})
	t.surveyed(v, r.found)
	return nil
}

// errObsolete ends a survey whose activation has ended.
var errObsolete = errors.New("messaging: the survey is obsolete")

// scan visits the messages in a range, which is empty if from is nil. It reports its position between pages.
func (r *surveyRun) scan(ctx context.Context, from, to []byte, reached func(next []byte)) (err error) {
	for from != nil {
		if r.table.pendingSurvey() != r.survey {
			return errObsolete
		}
		from, err = r.readPage(ctx, from, to)
		if err != nil {
			return err
		}
		if from != nil {
			reached(from)
		}
	}
	return nil
}

// reached stores the survey's progress, unless an earlier inbox still needs its timer.
func (r *surveyRun) reached(next []byte) {
	if len(r.overdue) == 0 {
		read := r.read
		r.read = contents{}
		r.table.shard.Post(func() { r.table.inventory.advance(read, next) })
	}
}

func (r *surveyRun) visit(ctx context.Context, grain kind.Address, msg *storev1.MessageRecord) {
	t := r.table
	r.read.add(grain, msg)
	scheduled := !record.Kept(msg)
	queued := msg.GetTask().GetTicket() != 0
	if due := msg.GetNextAtMs(); scheduled && !queued && due < r.now-overdueAfter && len(r.overdue) < overdueLimit {
		r.overdue[grain] = host.Earlier(r.overdue[grain], due)
	}
	if (queued || !scheduled) && len(r.overdue) < overdueLimit && slices.Contains(t.node.cfg.Dropped, grain.Kind) {
		r.overdue[grain] = host.Earlier(r.overdue[grain], r.now)
	}
	if r.paused && scheduled && record.FirstDue(msg) <= r.now {
		t.node.logOverdue(ctx, grain, msg)
	}
	if crashes.ParkedWithoutEvidence(msg) {
		t.shard.Post(func() { t.shard.Unpark(grain) })
	}
	if record.FailedOrRefused(msg) {
		sum := r.found[grain]
		sum.Add(msg, record.FirstDue(msg))
		r.found[grain] = sum
	}
}

// readPage visits one page of messages, starting at the given key. It returns the first key of
// the next page, or nil after the last page. It reports and skips corrupt records.
func (r *surveyRun) readPage(ctx context.Context, from, to []byte) (next []byte, _ error) {
	t := r.table
	var records, size int
	err := host.Scan(ctx, t.shard, from, to, func(key, value []byte) bool {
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
			r.read.addFailed(string(key))
			return true
		}
		r.visit(ctx, kind.Address{Kind: kindName, Key: grainKey}, msg)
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
