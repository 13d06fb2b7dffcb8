package replicated

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// An intent tells the leader whether the group can count on a replica. Its values are part of the protocol.
type intent uint64

const (
	stays  intent = 0
	drains intent = 1 // the replica keeps running, and votes only if no other can
	stops  intent = 2 // the replica must get no vote, and keeps its own only if no other can take it
)

// The Vote field of a heartbeat has the following parts. A replica that stays gets only the first.
const (
	voteInProspect = 1 << 0 // see vacancy
	voteReleased   = 1 << 1
	intentShift    = 2 // the remaining bits repeat the intent that the leader has answered
)

// answerTicks is how long a replica that leaves waits for a leader, and how long the leader waits for a silent
// replica that could take the vote. It is enough for two elections.
const answerTicks = 4 * electionTicks

// handover lets a replica leave without taking a vote with it. The replica reports its intent in the Vote field
// of its heartbeat responses, which raft leaves unused, and waits until the leader releases it. A learner
// waits too, because the leader may just be making it a voter.
type handover struct {
	draining, stopping bool // set by Store.Drain and Store.Leave

	// released is the intent for which a leader has released this replica, or "stays" if there is none.
	released intent
	// unanswered counts the ticks since a leader last answered this replica's intent.
	unanswered int64

	// The remaining fields are empty except on the leader. intents has the last report of each replica that has
	// responded to this leader, and answers has the bits for the heartbeats to those that leave.
	intents map[uint64]intent
	answers map[uint64]uint64
	// successors lists the future voters if this replica is not one of them.
	successors []uint64
}

// Drain sets whether this replica should vote only if no other can.
func (s *Store) Drain(draining bool) {
	s.group.do(func(c *core) { c.handover.draining = draining })
}

// Leave announces that this replica is about to be closed, so that its vote and the leadership go to the
// replicas that stay. The replica remains a member, and may vote again after its next start.
func (s *Store) Leave() {
	s.group.do(func(c *core) { c.handover.stopping = true })
}

// HandedOver reports whether there is nothing left to wait for after Drain or Leave: the other voters have on disk
// that this replica has no vote, or no replica can take that vote, or no leader answers.
func (s *Store) HandedOver() bool {
	done, running := ask(s.group, (*core).handedOver)
	return done || !running
}

func (c *core) handedOver() bool {
	if c.intent() == stays {
		return false
	}
	now, h := c.configuration(), &c.handover
	if len(now.Learners)+len(now.Outgoing) == 0 && len(now.Voters) == fewVoters && len(c.membership.wanted) <= fewVoters {
		return true // all replicas must vote
	}
	return h.released == c.intent() || max(h.unanswered, c.alone) > answerTicks
}

// intent returns this replica's own intent.
func (c *core) intent() intent {
	switch {
	case c.handover.stopping, c.disk.LogOnly() != nil:
		return stops
	case c.handover.draining:
		return drains
	default:
		return stays
	}
}

// reset forgets the reports that were meant for another leader.
func (h *handover) reset() {
	h.intents = map[uint64]intent{}
	h.answers, h.successors = nil, nil
}

// annotate adds the intent to a heartbeat response, or the answer to a heartbeat.
func (h *handover) annotate(c *core, m *raftpb.Message) {
	if m.GetType() == raftpb.MsgHeartbeat {
		m.Vote = new(c.vacancy.prospect(m.GetTo()) | h.answers[m.GetTo()])
	} else if m.GetType() == raftpb.MsgHeartbeatResp && c.intent() != stays {
		m.Vote = new(uint64(c.intent()))
	}
}

// observe takes the Vote field of a heartbeat from the current leader.
func (h *handover) observe(c *core, answer uint64) {
	if intent(answer>>intentShift) != c.intent() {
		return
	}
	h.unanswered, h.released = 0, stays
	if answer&voteReleased != 0 {
		h.released = c.intent()
	}
}

// tick decides which replicas the leader releases. The standings are nil on the other replicas.
func (h *handover) tick(c *core, all []standing) {
	h.unanswered++
	if c.intent() == stays {
		h.unanswered, h.released = 0, stays
	}
	h.answers, h.successors = nil, nil
	if !slices.ContainsFunc(all, func(s standing) bool { return s.intent != stays }) {
		return
	}
	current := currentVoters(all)
	future := current
	if c.membership.wanted != nil {
		// A voter also waits for the replicas that are about to catch up, as all do after an election.
		expected := assumeFilled(all, func(s standing) bool { return s.member && !s.lost && c.silence(s.id) <= answerTicks })
		future = chooseVoters(raft.None, expected)
	}
	if c.intent() != stays && !slices.Contains(future, c.self) {
		h.successors = future
	}
	settled := !c.changePending() && slices.Equal(current, slices.Sorted(slices.Values(c.votes.reliable)))
	h.answers = map[uint64]uint64{}
	for _, s := range all {
		if s.intent == stays {
			continue
		}
		h.answers[s.id] = uint64(s.intent) << intentShift
		if settled && (!s.voter || slices.Equal(future, current)) {
			h.answers[s.id] |= voteReleased
		}
	}
	h.observe(c, h.answers[c.self])
}

// waiting reports whether a replica waits for this leader to release it.
func (h *handover) waiting() bool {
	for _, answer := range h.answers {
		if answer&voteReleased == 0 {
			return true
		}
	}
	return false
}
