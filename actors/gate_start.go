package actors

import "time"

// This file decides when a shard's next commit starts.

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
		s.rt.lanes.of(s.id).request(gt)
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
	case wasAsked || gt.full() || s.ownership.turnless():
		return true
	default:
		gt.announce()
	}
	return false
}

// visit is the committer's shortcut for activation.post. If the shard is idle, visit runs the event
// without a call, a message to the actor or endBatch. Otherwise it returns false. The argument now is a
// recent time since clockOrigin.
func (gt *gate) visit(now time.Duration, event func()) bool {
	s := gt.shard
	return s.box.visit(func() {
		if s.activation == gt.activation {
			s.clock.beginAt(now)
			event()
			s.checkInvariants()
		}
	})
}

// contribute responds to a committer that has come for the changes. A small commit goes into the
// committer's buffer. Such a commit has held nothing up, so endBatch can wait for its verdict.
func (gt *gate) contribute(shared *pendingCommit) {
	s := gt.shard
	gt.request = asked
	shares := gt.weight <= smallCommit && shared.hasRoom() && s.rt.lanes.of(s.id) == shared.committer
	if shares && s.ownership.is(serving) && gt.commitDue() {
		s.commitTo(shared)
		if gt.inFlight && !s.needsFlush {
			return
		}
	}
	s.endBatch()
}

// Replies do not wait for a store that is not durable, so a shard that restarts after a bug loses the
// writes that it has acknowledged since its last commit. These constants weigh that loss against the
// cost of encoding the same states again and again.
const (
	relaxedPace  = 50 * time.Millisecond // the interval at which the committer asks for changes
	pacedBytes   = 256 << 10             // the size that all shards together aim to commit per interval
	maxIntervals = 20                    // the most intervals that one commit spans
)

// postpone reports whether the shard skips this commit to a store that is not durable. The argument is
// the number of shards that have changes.
func (gt *gate) postpone(shards int) bool {
	s := gt.shard
	if s.rt.gated || gt.urgent || gt.weight > smallCommit || s.hasChanges() {
		return false
	}
	gt.intervals++
	return gt.intervals < maxIntervals && gt.weight > int(gt.intervals)*pacedBytes/shards
}
