package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/storage"
)

// This file decides when a shard's next commit starts, and responds to the committer.

type commitRequest uint8

const (
	notRequested commitRequest = iota
	requested                  // the committer will ask for the next commit
	asked                      // the committer has asked for the next commit
)

// announce makes the committer ask for the next commit. Until then, turns may add further changes.
// While a commit is in flight, the announcement is left to the batch that handles its verdict.
func (gt *gate) announce() {
	if s := gt.shard; gt.request == notRequested && !gt.inFlight {
		gt.request = requested
		s.rt.lanes.Of(s.id).Announce(gt)
	}
}

// commitDue reports whether a commit must start now. If no commit is due, commitDue announces any
// changes to the committer.
func (gt *gate) commitDue() bool {
	s := gt.shard
	wasAsked := gt.request == asked
	if wasAsked {
		gt.request = notRequested
	}
	gt.urgent = gt.urgent || s.needsFlush
	switch {
	case gt.inFlight || s.transitions.raisingLive():
	case len(gt.dirtyGrains) == 0 && len(gt.deletions) == 0 && !gt.forced && !s.hasChanges():
		gt.weight = 0 // An empty commit must not count as full, or no turn would ever start again.
	case gt.full() || s.ownership.turnless() || gt.owes():
		return true
	case wasAsked && gt.member.Pass(gt):
		gt.request = requested
	case wasAsked:
		return true
	default:
		gt.announce()
	}
	return false
}

// Collect implements commit.Source. The committer runs an idle shard itself, which is a shortcut for
// activation.post that needs no call, no message to the actor and no endBatch.
func (gt *gate) Collect(now time.Duration, k *commit.Committer, shared *commit.Buffer, shards int) commit.Response {
	s := gt.shard
	response := commit.Collected
	visited := s.box.visit(func() {
		if s.activation != gt.activation {
			return
		}
		s.clock.beginAt(now)
		if gt.postpone(shards) {
			response = commit.Postponed
		} else {
			gt.contribute(k, shared)
		}
		s.checkInvariants()
	})
	if !visited {
		gt.activation.post(gt.onAsked)
		return commit.Busy
	}
	return response
}

// Deliver implements commit.Source. It takes the same shortcut as Collect.
func (gt *gate) Deliver(now time.Duration, verdict storage.Verdict) {
	s := gt.shard
	visited := s.box.visit(func() {
		if s.activation != gt.activation {
			return
		}
		s.clock.beginAt(now)
		s.onVerdict(verdict)
		s.endBatch()
		s.checkInvariants()
	})
	if !visited {
		gt.activation.post(func() { s.onVerdict(verdict) })
	}
}

// contribute responds to a committer that has come for the changes. A small commit goes into the
// committer's buffer. Such a commit has delayed nothing, so endBatch can wait for its verdict.
func (gt *gate) contribute(k *commit.Committer, shared *commit.Buffer) {
	s := gt.shard
	gt.request = asked
	shares := gt.weight <= smallCommit && shared.HasRoom() && s.rt.lanes.Of(s.id) == k && !gt.joined()
	if shares && s.ownership.is(serving) && gt.commitDue() {
		s.commitTo(k, shared)
		if gt.inFlight && !s.needsFlush {
			return
		}
	}
	s.endBatch()
}

// postpone reports whether the shard skips this commit to a store that is not durable. The argument is
// the number of shards that have changes.
func (gt *gate) postpone(shards int) bool {
	s := gt.shard
	if s.rt.gated || gt.urgent || gt.weight > smallCommit || s.hasChanges() {
		return false
	}
	gt.intervals++
	return commit.Postpones(gt.weight, int(gt.intervals), shards)
}

// ownBuffer returns the shard's own buffer, which is empty. No commit may be in flight.
func (gt *gate) ownBuffer() *commit.Buffer { return &gt.buffer }
