package actors

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/handles"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// A transaction has happened once its decision is durable. Only then does the home finish the holds that the
// decision lists. It forgets the decision when all of them have confirmed that durably.

const (
	// maxDecisionBytes is the size of the open decisions at which a shard starts no attempt.
	maxDecisionBytes = 1 << 20
	// decisionRetry is the pause after a failure. It is also how long a forgotten decision stays in the store
	// if nothing else is committed.
	decisionRetry = time.Second
)

// decisions holds the open decisions of a shard, which are all stored in one record.
type decisions struct {
	open  []*decision
	bytes int
	// loaded is set once the record has been read.
	// Invariant: no call waits once the record is loaded.
	loaded, loading bool
	waiting         waitQueue
	// changed is set if the record differs from the open decisions, and commitDue asks for a commit.
	changed, commitDue bool
	finishers          int
	// retryAt is the time on the shard's clock at which to call retry, or 0. The sweeper reads this field.
	retryAt atomic.Int64
}

// decision is an open decision.
type decision struct {
	*storev1.Decision

	encoded []byte // as an element of the record
	stage   decisionStage
}

type decisionStage uint8

const (
	decisionNew        decisionStage = iota
	decisionCommitting               // in the commit in flight
	decisionDurable
	decisionFinishing
	decisionFinished
)

// start reads the decisions that earlier activations have left. Their holds may have messages to send, so
// this does not wait for a call.
func (tx *transactions) start() {
	s, ds := tx.shard, &tx.decisions
	if ds.loaded || ds.loading || s.rt.kindOf(handles.KindTransaction) < 0 {
		return
	}
	ds.loading = true
	s.activation.readStore(func(ctx context.Context) func() {
		stored, err := s.rt.readDecisions(ctx, s.id)
		return func() { tx.installDecisions(stored, err) }
	})
}

func (r *Runtime) readDecisions(ctx context.Context, shard uint32) (*storev1.Decisions, error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	stored := new(storev1.Decisions)
	var malformed error
	err := r.store.Read(ctx, shard, [][]byte{{record.TableDecisions}}, func(_ int, value []byte) { malformed = proto.Unmarshal(value, stored) })
	if err != nil {
		return nil, err
	}
	return stored, malformed
}

func (tx *transactions) installDecisions(stored *storev1.Decisions, err error) {
	s, ds := tx.shard, &tx.decisions
	if ds.loading = false; err != nil {
		s.logFailedRead("cannot read the decisions of transactions; retrying", err)
		ds.waiting.fail(unreadable(err))
		tx.retryLater()
		return
	}
	ds.loaded = true
	for _, d := range stored.GetDecisions() {
		ds.add(d, decisionDurable)
	}
	ds.waiting.resume()
	tx.finishDurable()
}

// awaitDecisions reports whether a call has to wait until the decisions have been read.
func (tx *transactions) awaitDecisions(c *call) bool {
	if tx.decisions.loaded {
		return false
	}
	tx.decisions.waiting.add(&tx.shard.waiting, c)
	tx.start()
	return true
}

func (ds *decisions) add(d *storev1.Decision, stage decisionStage) *decision {
	encoded, _ := (&storev1.Decisions{Decisions: []*storev1.Decision{d}}).MarshalVT() // cannot fail
	one := &decision{Decision: d, encoded: encoded, stage: stage}
	ds.open = append(ds.open, one)
	ds.bytes += len(encoded)
	return one
}

// drop removes the decisions that match.
func (ds *decisions) drop(match func(*decision) bool) {
	ds.open = slices.DeleteFunc(ds.open, func(d *decision) bool {
		if !match(d) {
			return false
		}
		ds.bytes -= len(d.encoded)
		ds.changed = true
		return true
	})
}

// decide ends a transaction's attempt with a decision, which joins the next commit.
func (tx *transactions) decide(t *transaction) {
	s, ds := tx.shard, &tx.decisions
	attempt := t.attempt
	d := ds.add(&storev1.Decision{Attempt: attempt, Holds: t.endAttempt()}, decisionNew)
	ds.changed, ds.commitDue = true, true
	s.gate.charge(len(d.encoded))
	if !s.rt.gated {
		d.stage = decisionDurable
		tx.finishDurable()
	}
}

// changed reports whether the decisions need a commit.
func (tx *transactions) changed() bool { return tx.decisions.commitDue }

// encode adds the record of the decisions to the commit, if it has changed.
func (tx *transactions) encode(f *commit.Buffer) {
	ds := &tx.decisions
	if !ds.changed {
		return
	}
	ds.changed, ds.commitDue = false, false
	start := len(f.Arena)
	f.Arena = append(f.Arena, record.TableDecisions)
	for _, d := range ds.open {
		f.Arena = append(f.Arena, d.encoded...)
		d.stage = max(d.stage, decisionCommitting)
	}
	f.Add(start, start+1, len(ds.open) == 0)
}

// committed finishes the decisions that have become durable.
func (tx *transactions) committed() {
	fresh := false
	for _, d := range tx.decisions.open {
		if d.stage == decisionCommitting {
			d.stage, fresh = decisionDurable, true
		}
	}
	if fresh {
		tx.finishDurable()
	}
}

// rollback discards the decisions that are not durable. Their holds ask for the outcome. A forgotten
// decision may stay in the store, which only makes the next activation finish it again.
func (tx *transactions) rollback() {
	tx.decisions.drop(func(d *decision) bool { return d.stage < decisionDurable })
	tx.decisions.commitDue = false
}

// finishDurable sends Finish to the holds of all decisions that wait for that.
func (tx *transactions) finishDurable() {
	s, ds := tx.shard, &tx.decisions
	var sent []*decision
	var ops []*handles.Operation
	for _, d := range ds.open {
		if d.stage == decisionDurable && !s.ownership.stopping() {
			d.stage, sent = decisionFinishing, append(sent, d)
			for _, h := range d.GetHolds() {
				ops = append(ops, finishOperation(h, true))
			}
		}
	}
	if len(sent) == 0 {
		return
	}
	ds.finishers++
	s.activation.inBackground(readTimeout, func(ctx context.Context) func() {
		s.rt.sendHolds(ctx, ops)
		return func() { tx.finished(sent, ops) }
	})
}

// finished forgets the decisions whose holds have all confirmed. The others are finished again later.
func (tx *transactions) finished(sent []*decision, ops []*handles.Operation) {
	ds := &tx.decisions
	ds.finishers--
	for _, d := range sent {
		n := len(d.GetHolds())
		d.stage = decisionFinished
		if slices.ContainsFunc(ops[:n], func(o *handles.Operation) bool { return o.Err != nil }) {
			d.stage = decisionDurable
		}
		ops = ops[n:]
	}
	ds.drop(func(d *decision) bool { return d.stage == decisionFinished })
	tx.retryLater()
}

func (tx *transactions) retryLater() {
	if at := &tx.decisions.retryAt; at.Load() == 0 {
		at.Store(tx.shard.now() + decisionRetry.Milliseconds())
	}
}

// retryDue reports whether retry should be called. Any goroutine may call it.
func (tx *transactions) retryDue() bool {
	at := tx.decisions.retryAt.Load()
	return at != 0 && at <= tx.shard.clock.seen()
}

// retry repeats whatever has failed, and stores that decisions have been forgotten.
func (tx *transactions) retry() {
	ds := &tx.decisions
	ds.retryAt.Store(0)
	ds.commitDue = ds.changed
	tx.start()
	tx.finishDurable()
}

// outcomeTurn answers a question about a hold. An attempt can decide only in the activation that began it,
// so a hold that is neither running nor listed never commits.
func (tx *transactions) outcomeTurn(c *call, asked *storev1.Decision, out *quernv1.HoldResponse) {
	s := tx.shard
	if s.ownership.epoch() < asked.GetAttempt()>>epochs.Shift { // a former owner, which has not noticed that yet
		c.complete(errNotOwner)
		return
	}
	if tx.awaitDecisions(c) {
		return
	}
	at := slices.IndexFunc(tx.decisions.open, func(d *decision) bool { return d.GetAttempt() == asked.GetAttempt() })
	isAsked := func(h *storev1.DecidedHold) bool {
		return slices.ContainsFunc(asked.GetHolds(), func(other *storev1.DecidedHold) bool { return proto.Equal(h, other) })
	}
	switch {
	case tx.attempts[asked.GetAttempt()] != nil:
	case at < 0 || !slices.ContainsFunc(tx.decisions.open[at].GetHolds(), isAsked):
		out.Status = quernv1.HoldStatus_HOLD_STATUS_ABORT
	case tx.decisions.open[at].stage >= decisionDurable:
		out.Status = quernv1.HoldStatus_HOLD_STATUS_COMMIT
	}
	s.ownership.reply(c, nil)
}

// busy reports whether an attempt is running, or decisions are being read or finished.
func (tx *transactions) busy() bool {
	return len(tx.attempts) > 0 || tx.decisions.loading || tx.decisions.finishers > 0
}

// reset passes the calls to the next activation, in which they start new attempts.
func (tx *transactions) reset() {
	o := &tx.shard.ownership
	tx.running = nil
	tx.endAttempts(o.deferCall)
	o.deferAll(&tx.decisions.waiting)
}
