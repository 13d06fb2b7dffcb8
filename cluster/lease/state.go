package lease

import (
	"math"
	"time"

	"github.com/quern-io/quern/internal/observe/invariants"
)

// state is the machine's view of one shard.
type state struct {
	shard  uint32
	wanted bool
	// highest is the highest epoch ever seen in a lock, in the store or from a peer, including
	// this node's own epochs.
	//
	// Invariant: it never decreases, and is at least held.epoch. This makes each new epoch higher than
	// all that this node has used.
	highest uint64
	// memoryEpoch is the epoch in the store that matches this node's states in memory, as far as
	// the node knows. memoryEpoch is 0 if the node has no states in memory.
	memoryEpoch uint64
	// While the shard is served without a lease, the field "confirmed" is the epoch at which the
	// shard lost its lease; see [Confirm]. At other times the field is 0. The epoch may have been
	// raised since.
	//
	// Invariant: 0 while held.serving is set, so the runtime never serves a shard in both ways.
	confirmed uint64
	// The flag "observed" is set if the field "lock" contains the result of a read. In that case,
	// this node does not hold the lock, and the lock has not changed since observedAt.
	observed   bool
	lock       Lock
	observedAt time.Duration
	// unchangedSince is like observedAt, but is not moved by a long pause between two reads.
	unchangedSince time.Duration
	// readAt is the time of the last reading that included the lock and was not stale. The field
	// "read" reports whether there has been such a reading.
	read   bool
	readAt time.Duration
	// countFrom is the earliest time at which the wait for a free lock can start.
	countFrom time.Duration
	// offer is the offer that this incarnation has received, or zero if there is none. The field
	// "offered" is the time at which the offer arrived.
	offer   Offer
	offered time.Duration
	// ahead is the last epoch that was raised before the lock was held.
	ahead ahead
	// handedOver is set from a clean release until this node serves the shard again. The receiver may still have an
	// early raise in flight, which the next epoch of this node must outrank.
	handedOver bool
	// pending is the serial number of the request in progress, or 0 if there is none. The next
	// request may start at retryAt.
	pending uint64
	retryAt time.Duration
	// unanswered is nil unless a write of a new epoch may still show up in the lock. It is cleared as soon as any such
	// write is known to have been applied, and by a release.
	unanswered *unanswered
	// held is the lock that this node has acquired. The field is nil if the node has not acquired
	// the lock or does not know the lock's state.
	//
	// Invariant: nil unless the machine has a session, and nil while observed is set. A wait for the free
	// lock therefore never counts time from before this node last lost the lock.
	held *heldLock
}

// heldLock is a lock that this process has acquired with the current session.
type heldLock struct {
	acquisitionID uint64
	index         uint64
	epoch         uint64
	// lastServed is the epoch of the shard's most recent states. Initially, lastServed is the
	// epoch that the lock had before the acquisition. Once this node has served the shard,
	// lastServed is the last epoch under which this node served the shard.
	lastServed uint64
	// known is the highest epoch that this node knew when it chose the lock's current epoch.
	known uint64
	// handoff is the ID of the planned move through which this node got the lock.
	handoff string
	// The field "until" is when the lease ends. The field "lapsed" reports whether the lease has
	// ended without being renewed.
	//
	// Invariant: if lapsed and offered are set, needsEpoch is set. After a lapse, a shard is therefore leased
	// only under an epoch that the store accepts afterwards, and that no other owner has outlived.
	until  time.Duration
	lapsed bool
	// waitUntil is when the previous owner's lease is certain to have ended. The field "confirmed"
	// reports whether a read after the acquisition has verified waitUntil. After a clean handover
	// there is no need to wait, so both fields are ignored until noWaitUntil.
	waitUntil, noWaitUntil time.Duration
	confirmed              bool
	// needsEpoch means that a new epoch must be written before the shard is served. The field "offered"
	// means that the store has been asked to accept the current epoch. The field "raised" means
	// that the store has the epoch. keepMemory means that the states in memory are current under
	// that epoch.
	//
	// Invariant: raised is not set together with needsEpoch.
	needsEpoch, offered, raised, keepMemory bool
	// Invariant: after each event, serving implies that the lease has not ended, that the store has the
	// epoch, and that the epoch equals both state.highest and state.memoryEpoch. The guarantee in doc.go
	// rests on this.
	serving bool
	// lockBehind reports whether the epoch in the lock is lower than the epoch under which the
	// shard is served. While the outcome of a rewrite is unknown, index is 0.
	lockBehind bool
	// The field "unleased" lets the node serve the shard although its leases keep lapsing.
	unleased unleasedStart
}

// noteKnown raises h.known to the given epoch. It ignores the lock's own epoch, which the caller
// may already have seen in a read.
func (h *heldLock) noteKnown(highest uint64) {
	if highest != h.epoch {
		h.known = max(h.known, highest)
	}
}

// hold records that the lock is held, and clears the earlier observation of the lock and any offer.
func (s *state) hold(h *heldLock) {
	s.held, s.highest = h, max(s.highest, h.epoch)
	s.observed = false
	s.lock = Lock{}
	s.offer = Offer{}
}

// restartCount discards the observed lock and the offer, so that the wait for the free lock starts
// over.
func (m *Machine) restartCount(s *state) {
	s.observed = false
	s.offer = Offer{}
	s.countFrom = m.now
}

// advance does the next thing that is due for one shard.
func (m *Machine) advance(s *state) {
	m.checkLease(s)
	h := s.held
	switch {
	case s.pending != 0 || m.now < s.retryAt:
	case h == nil:
		m.acquire(s)
	case h.serving:
		m.updateLock(s)
	case !s.wanted:
		m.release(s, Clean{})
	case m.unleasedIsDue(s):
		m.raiseUnleased(s)
	case h.lapsed, m.now >= h.noWaitUntil && !h.confirmed:
	case h.needsEpoch:
		if m.now >= m.rewriteAt(s) {
			m.rewrite(s)
		}
	case m.now >= h.noWaitUntil && m.now < h.waitUntil:
	case !h.raised:
		m.raise(s)
	default:
		m.serve(s)
	}
	if invariants.Enabled {
		m.checkInvariants(s)
	}
}

// Wake returns the time at which [Machine.Clock] must next be called, or the maximum duration if
// nothing is due.
func (m *Machine) Wake() time.Duration {
	wake := time.Duration(math.MaxInt64)
	for i := range m.states {
		s := &m.states[i]
		if s.held != nil {
			wake = min(wake, m.renewDue)
		}
		wake = min(wake, m.due(s))
	}
	return max(wake, m.now)
}

// due returns the time at which a shard's state changes if no event occurs.
func (m *Machine) due(s *state) time.Duration {
	h, due := s.held, time.Duration(math.MaxInt64)
	if h != nil && !h.lapsed {
		due = h.until
	}
	var next time.Duration
	switch {
	case s.pending != 0:
		return due
	case h != nil && h.serving && h.lockBehind && h.index != 0:
	case h != nil && m.unleasedIsDue(s):
	case h != nil && s.wanted && (h.serving || h.lapsed || (!h.confirmed && m.now >= h.noWaitUntil)):
		return due
	case h != nil && h.serving:
		return due
	case h != nil && s.wanted && h.needsEpoch:
		next = m.rewriteAt(s)
	case h != nil:
		if s.wanted && m.now >= h.noWaitUntil {
			next = h.waitUntil
		}
	case s.observed && s.lock.Session != "" && s.lock.Session == m.session:
	case !s.wanted || !s.observed || s.lock.Session != "" || m.session == "" || m.now > s.readAt+m.cfg.Delay || s.awaitsRead():
		return due
	case s.lock.Index != 0 && !m.skipsWait(s, s.lock.Value, s.highest):
		next = m.acquireAt(s)
	}
	return min(due, max(next, s.retryAt))
}

// takeAnswer reports whether the argument identifies the request in progress. If so, takeAnswer
// marks that request as complete.
func (s *state) takeAnswer(serial uint64) bool {
	if s.pending == 0 || s.pending != serial {
		return false
	}
	s.pending = 0
	return true
}
