package actors

import (
	"cmp"
	"log/slog"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/storage"
)

// This file has the events of a commit; see lifecycle.go.

// hasChanges reports whether a feature needs a commit even if no grain is dirty.
func (s *shard) hasChanges() bool {
	return s.mail.changed() || s.collections.changed() || s.passes.Changed() || s.decisions.Changed() || s.blocks.Changed() ||
		s.gate.joined()
}

// startCommit hands the changes of all parts to the committer, if a commit is due. It is
// called between turns.
func (s *shard) startCommit() {
	switch {
	case s.gate.commitDue():
		s.commitTo(s.rt.lanes.Of(s.id), s.gate.ownBuffer())
	case !s.rt.gated: // without a durable store, messages do not wait for commits
		s.subscriptions.sendReceipts()
	}
}

// commitTo starts a commit that is due, appends its records to f, and submits them to k.
func (s *shard) commitTo(k *commit.Committer, f *commit.Buffer) {
	s.gate.reserve() // so that the receipts announce no further commit
	s.subscriptions.sendReceipts()
	first := len(f.Records)
	if err := s.encode(f); err != nil {
		s.rollback(failure.Wrap(err, failure.HandlerFailed, "the change was undone because another grain's state in the same commit cannot be encoded"))
		s.gate.commitEnded()
		return
	}
	s.gate.submit(k, f.Records[first:])
}

// encode adds all changes since the last commit to f. It fails if a record cannot be encoded and
// its change cannot be rolled back separately from the other changes. Such a failure indicates a
// bug in a kind.
func (s *shard) encode(f *commit.Buffer) error {
	s.passes.Encode(f) // first, so that no reader sees a state that contradicts the markers
	// Sessions are encoded after the states, because if a state cannot be encoded, the results that
	// depend on that state must first be removed from the sessions.
	if err := s.gate.encode(f); err != nil {
		return err
	}
	if err := s.gate.encodeDirty(f, true); err != nil {
		return err
	}
	s.collections.encode(f) // after the states, too, because the grains whose states failed to encode must be skipped
	s.tasks.encode()        // after the states, for the same reason
	s.shapes.Encode(f)
	s.decisions.Encode(f)
	s.crashes.Encode(f)
	s.blocks.Encode(f)
	return cmp.Or(s.outbox.Encode(f), s.mail.encode(f))
}

// encodeGrain adds to f the records that the parts keep for one dirty grain.
func (s *shard) encodeGrain(f *commit.Buffer, g *grain) error {
	if !g.is(mailOnly) {
		var envelope *record.Envelope
		if g.is(listed) {
			envelope = s.indexes.seal(g)
		}
		if err := s.residents.encode(f, g, envelope, g.collections().HasEntries()); err != nil {
			return err
		}
		if envelope != nil {
			s.indexes.encodeEntries(f, g)
		}
		s.moveTimer(f, g, record.TableState, &g.timer, g.due())
	}
	g.clear(mailOnly)
	if t := g.dedup(); t != nil {
		s.dedup.encode(f, g, t)
	}
	if t := g.guards(); t != nil {
		s.guards.encode(f, g, t)
	}
	if ib := g.inbox(); ib != nil {
		if err := s.mail.encodeInbox(f, g, ib); err != nil {
			return err
		}
	}
	if g.is(watched) {
		s.watches.encode(g)
	}
	return nil
}

// onVerdict handles the store's verdict for the commit in flight.
func (s *shard) onVerdict(verdict storage.Verdict) {
	s.gate.commitEnded()
	switch verdict.Status {
	case storage.Done:
		s.committed()
	case storage.Refused:
		s.rollback(refusal(verdict.Err))
	case storage.Fenced:
		s.counts.fenced.Add(1)
		s.ownership.onFenced(verdict.Err, 0)
	case storage.Unclear:
		s.rt.log.Warn("commit outcome unknown; reloading the shard", slog.Any("shard", s.id), slog.Any("err", verdict.Err))
		s.ownership.reload(failure.Wrap(verdict.Err, failure.OutcomeUnknown, "the outcome of the commit is unknown; the operation may have been applied"))
	}
}

// committed notifies the parts that the commit is durable. The replies are sent last.
func (s *shard) committed() {
	s.timers.Committed()
	s.gate.committed()
	s.dedup.committed()
	s.collections.committed()
	s.troubles.Committed()
	s.mail.committed()
	s.tasks.committed()
	s.shapes.Committed()
	s.passes.Committed()
	s.holds.committed()
	s.decisions.Committed()
	s.crashes.Committed()
	s.blocks.Committed()
	if resumed := s.outbox.Committed(); resumed {
		s.timers.Again()
	}
	s.watches.committed()
	s.gate.answerCommitted()
}

// rollback discards everything that is not durable: the commit that failed, and all changes since
// that commit started. Writes that wait at the gate fail with err.
func (s *shard) rollback(err error) {
	s.gate.rollback(err)
	s.dedup.rollback()
	s.collections.rollback()
	s.watches.rollback()
	s.outbox.Rollback()
	s.mail.rollback()
	s.troubles.Rollback()
	s.tasks.rollback()
	s.shapes.Rollback()
	s.passes.Rollback()
	s.decisions.Rollback()
	s.crashes.Rollback()
	s.blocks.Rollback()
	s.subscriptions.rollback()
	s.timers.Rollback()
	s.sessions.rollback()
	s.gate.answerRolledBack(err)
}
