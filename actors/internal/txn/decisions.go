package txn

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/actors/internal/record"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// maxDecisionBytes is the size of the open decisions at which a shard starts no attempt.
	maxDecisionBytes = 1 << 20
	// RetryDelay is the pause after a failure. It is also how long a forgotten decision stays in the store
	// if there is no new one.
	RetryDelay = time.Second
)

// Shard is the activation to which a [Decisions] belongs.
type Shard interface {
	host.Shard
	// Loaded reports the end of a read of the stored decisions. A read that has failed is retried.
	Loaded(err error)
	// Finish tells holds to commit. It calls done in a later turn of the activation, with one result for each
	// hold. A nil result means that the hold has ended durably.
	Finish(holds []*storev1.DecidedHold, done func(results []error))
}

// Decisions contains the open decisions of one activation. Its methods must be called in a turn, unless they say
// otherwise.
type Decisions struct {
	shard Shard
	// gated is set if the store is durable. Otherwise, a decision does not wait for its commit.
	gated bool

	// Invariant: open is empty until loaded is set, and bytes is the total length of its encodings.
	open  []*decision
	bytes int

	loaded, loading bool
	// changed is set if the record differs from the open decisions.
	changed bool
	// commitDue is set if the next commit must write the record.
	// Invariant: it is set only while changed is set.
	commitDue bool
	finishers int // the calls of Shard.Finish that are in progress
	// retryAt is the time on the shard's clock at which to call Retry, or 0.
	retryAt atomic.Int64
}

// decision is an open decision.
type decision struct {
	*storev1.Decision

	encoded []byte // as an element of the record
	stage   stage
}

type stage uint8

const (
	stageNew        stage = iota
	stageCommitting       // in the commit in flight
	stageDurable
	stageFinishing
	stageFinished
)

// Init attaches s to its activation. The argument durable describes the store.
func (s *Decisions) Init(shard Shard, durable bool) {
	s.shard = shard
	s.gated = durable
}

// Load starts to read the decisions that earlier activations have left, unless that has been done.
func (s *Decisions) Load() {
	if s.loaded || s.loading {
		return
	}
	s.loading = true
	s.shard.Read(func(ctx context.Context) func() {
		stored, err := read(ctx, s.shard)
		return func() { s.install(stored, err) }
	})
}

func read(ctx context.Context, shard host.Shard) ([]*storev1.Decision, error) {
	ctx, cancel := context.WithTimeout(ctx, host.ReadTimeout)
	defer cancel()
	var stored []*storev1.Decision
	var malformed error
	keys := [][]byte{{record.TableDecisions}}
	err := shard.Records().Read(ctx, shard.ID(), keys, func(_ int, value []byte) {
		stored, malformed = record.DecodeDecisions(value)
	})
	if err != nil {
		return nil, err
	}
	return stored, malformed
}

func (s *Decisions) install(stored []*storev1.Decision, err error) {
	s.loading = false
	if err != nil {
		s.shard.ReadFailed("cannot read the decisions of transactions; retrying", err)
		s.shard.Loaded(err)
		s.retryLater()
		return
	}
	s.loaded = true
	for _, d := range stored {
		s.add(d, stageDurable)
	}
	s.shard.Loaded(nil)
	s.finishDurable()
}

// Loaded reports whether the stored decisions have been read. Decide and Outcome must wait for that.
func (s *Decisions) Loaded() bool { return s.loaded }

// Full reports whether so many decisions are open that no further transaction may start.
func (s *Decisions) Full() bool { return s.bytes >= maxDecisionBytes }

// Busy reports whether decisions are being read or finished.
func (s *Decisions) Busy() bool { return s.loading || s.finishers > 0 }

// Decide adds a decision to the next commit, and returns its size in bytes. It retains d.
func (s *Decisions) Decide(d *storev1.Decision) (bytes int) {
	added := s.add(d, stageNew)
	s.changed = true
	s.commitDue = true
	if !s.gated {
		added.stage = stageDurable
		s.finishDurable()
	}
	return len(added.encoded)
}

// Outcome returns the outcome of the holds that a participant asks about, whose attempt must have ended. A
// attempt can decide only in the activation that began it, so a hold that is not listed never commits. The
// status is unspecified while the decision is not durable.
func (s *Decisions) Outcome(asked *storev1.Decision) quernv1.HoldStatus {
	at := slices.IndexFunc(s.open, func(d *decision) bool {
		return slices.ContainsFunc(asked.GetHolds(), func(h *storev1.DecidedHold) bool { return record.Commits(d.Decision, asked.GetAttempt(), h) })
	})
	switch {
	case at < 0:
		return quernv1.HoldStatus_HOLD_STATUS_ABORT
	case s.open[at].stage >= stageDurable:
		return quernv1.HoldStatus_HOLD_STATUS_COMMIT
	default:
		return quernv1.HoldStatus_HOLD_STATUS_UNSPECIFIED
	}
}

func (s *Decisions) add(d *storev1.Decision, at stage) *decision {
	encoded, _ := (&storev1.Decisions{Decisions: []*storev1.Decision{d}}).MarshalVT() // cannot fail
	added := &decision{Decision: d, encoded: encoded, stage: at}
	s.open = append(s.open, added)
	s.bytes += len(encoded)
	return added
}

// drop removes the decisions that match.
func (s *Decisions) drop(match func(*decision) bool) {
	s.open = slices.DeleteFunc(s.open, func(d *decision) bool {
		if !match(d) {
			return false
		}
		s.bytes -= len(d.encoded)
		s.changed = true
		return true
	})
}

// Changed reports whether the decisions need a commit.
func (s *Decisions) Changed() bool { return s.commitDue }

// Encode adds the record of the decisions to the commit that is starting, if that is due. Forgotten decisions
// alone add no record: they leave the store with the next new decision, or after Retry.
func (s *Decisions) Encode(b *commit.Buffer) {
	if s.commitDue {
		s.encode(b)
	}
}

func (s *Decisions) encode(b *commit.Buffer) {
	s.changed = false
	s.commitDue = false
	start := len(b.Arena)
	b.Arena = append(b.Arena, record.TableDecisions)
	for _, d := range s.open {
		b.Arena = append(b.Arena, d.encoded...)
		d.stage = max(d.stage, stageCommitting)
	}
	b.Add(start, start+1, len(s.open) == 0)
}

// Committed finishes the decisions that have become durable.
func (s *Decisions) Committed() {
	fresh := false
	for _, d := range s.open {
		if d.stage == stageCommitting {
			d.stage = stageDurable
			fresh = true
		}
	}
	if fresh {
		s.finishDurable()
	}
}

// Rollback discards the decisions that are not durable. Their participants will ask for the outcome.
func (s *Decisions) Rollback() {
	s.drop(func(d *decision) bool { return d.stage < stageDurable })
	s.commitDue = false
}

// finishDurable finishes the holds of all decisions that wait for that.
func (s *Decisions) finishDurable() {
	if s.shard.Stopping() {
		return
	}
	var sent []*decision
	var holds []*storev1.DecidedHold
	for _, d := range s.open {
		if d.stage == stageDurable {
			d.stage = stageFinishing
			sent = append(sent, d)
			holds = append(holds, d.GetHolds()...)
		}
	}
	if len(sent) == 0 {
		return
	}
	s.finishers++
	s.shard.Finish(holds, func(results []error) { s.finished(sent, results) })
}

// finished forgets the decisions whose holds have all confirmed. The others are finished again later.
func (s *Decisions) finished(sent []*decision, results []error) {
	s.finishers--
	for _, d := range sent {
		n := len(d.GetHolds())
		d.stage = stageFinished
		if slices.ContainsFunc(results[:n], func(err error) bool { return err != nil }) {
			d.stage = stageDurable
		}
		results = results[n:]
	}
	s.drop(func(d *decision) bool { return d.stage == stageFinished })
	s.retryLater()
}

func (s *Decisions) retryLater() {
	if s.retryAt.Load() == 0 {
		s.retryAt.Store(s.shard.Now() + RetryDelay.Milliseconds())
	}
}

// RetryAt returns the time on the shard's clock at which Retry should be called, or 0. Any goroutine may
// call it.
func (s *Decisions) RetryAt() int64 { return s.retryAt.Load() }

// Retry repeats whatever has failed, and asks for a commit if decisions have been forgotten.
func (s *Decisions) Retry() {
	s.retryAt.Store(0)
	s.commitDue = s.changed
	s.Load()
	s.finishDurable()
}
