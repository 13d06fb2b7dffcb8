package lease

import "time"

// Value is the content of a lock: who wrote the value, under which epoch, and how the lock was
// released. A lock that was never acquired has the zero Value.
type Value struct {
	// Epoch is the epoch of the last acquisition. The epoch is kept when the lock is released.
	Epoch uint64
	// Owner is the incarnation that wrote the value.
	Owner string
	// Clean is set only by a clean release.
	Clean Clean
}

// Clean identifies the planned move of a shard. The owner writes this value when releasing the
// lock.
type Clean struct {
	// Receiver is the incarnation to which the shard was offered.
	Receiver string
	// Handoff is the ID of the move. It is never reused.
	Handoff string
}

// Lock is a shard's lock as a read found it.
type Lock struct {
	// Index is the authority's index of the last change to the lock. The index is 0 if the lock
	// does not exist.
	Index uint64
	// Session is the session that holds the lock, or "" if the lock is free.
	Session string
	Value   Value
}

// Reading is the result of one read of the locks.
type Reading struct {
	// Index is the authority's index for the result.
	Index uint64
	// Reset reports whether the index has decreased since the previous reading, even if it has risen
	// again since.
	Reset bool
	// Stale reports whether the result may come from a lagging server. A stale result never counts
	// toward the wait for a free lock.
	Stale bool
	// Locks holds the lock of each shard, in shard order. Missing locks are zero.
	Locks []Lock
	// Omitted is indexed by shard, and marks the locks that were not read. It is nil if all locks
	// were read.
	Omitted []bool
}

// Offer announces a planned move. The owner sends the offer before releasing the lock.
type Offer struct {
	Shard uint32
	// Epoch is the owner's epoch, which the owner will write when it releases the lock.
	Epoch   uint64
	Handoff string
}

// Outcome is the result of a request.
type Outcome uint8

// The outcomes.
const (
	// Done means that the request took effect.
	Done Outcome = iota
	// Refused means that the request had no effect and never will.
	Refused
	// Unknown means that the request may have taken effect, or may still do so.
	Unknown
)

// Decision is an action for the caller to carry out: one of [Create], [Acquire], [Renew],
// [Rewrite], [Raise], [Serve], [Extend], [Confirm], [Stop] and [Release]. Carry out decisions in
// the order in which they are returned, and do not modify them. Always pass each request back with
// its outcome, which is [Unknown] after a timeout.
type Decision interface{ decision() }

// Create requests that a missing lock be created, free and with the zero Value. The next read
// shows the outcome.
type Create struct{ Shard uint32 }

// Acquire requests a lock, in one transaction that checks the index and writes the value. Pass the
// outcome to [Machine.Acquired].
type Acquire struct {
	Shard uint32
	// Index is the index at which the lock was observed. The lock must not have changed since.
	Index   uint64
	Session string
	Value   Value

	serial uint64
	start  time.Duration
	// The field "found" is the value that the lock had when the lock was read, and the field
	// "since" is when that value was first read. The field "known" is the highest epoch that was
	// known when the request was made. That epoch is saved here because a read that shows this
	// acquisition may arrive before the acquisition's outcome.
	found Value
	known uint64
	since time.Duration
}

// Renew requests a check of which locks this session still holds, using consistent read-only
// transactions. A successful check renews a lock's lease. Pass each result to [Machine.Renewed],
// and do not report transactions that got no response.
type Renew struct {
	Session string
	// Locks may be split across several transactions.
	Locks []LockID
	// By is the time at which the first of the leases expires. A result that arrives later cannot
	// renew that lease.
	By time.Duration
	// LateCounts means that a result is of use even after By.
	LateCounts bool

	start time.Duration
}

// LockID identifies one acquisition of a lock.
type LockID struct {
	Shard       uint32
	acquisition uint64
}

// Rewrite requests a new value for a held lock, in one transaction that checks the index and the
// session. Pass the outcome to [Machine.Rewritten].
type Rewrite struct {
	Shard   uint32
	Index   uint64
	Session string
	Value   Value

	serial uint64
	known  uint64
	fresh  bool // the epoch is new, and not one under which the shard is already served
}

// Raise requests a new epoch in the store. Pass the outcome to [Machine.Raised]. A shard that is
// served without a lease continues under the new epoch. If Epoch is 0, the store must refuse the request, and
// report its epoch.
//
// If the store is not shared, also ask the other members for their highest epochs. The raise is
// refused if a member knows an epoch of at least Epoch. If From is set, the raise is also refused
// if a member knows an epoch higher than From.
type Raise struct {
	Shard uint32
	Epoch uint64
	// From, if not zero, is the epoch that the store must currently have.
	From uint64

	serial   uint64
	unleased bool // the request is a step of an unleasedStart
}

// Serve says that the shard may be served under Epoch until the time in the field Until.
type Serve struct {
	Shard   uint32
	Epoch   uint64
	Until   time.Duration
	Inherit Inherit
}

// Extend says that the leases of served shards have been extended to the time in the field Until.
type Extend struct {
	Shards []uint32
	Until  time.Duration
}

// Confirm says that a served shard has lost its lease, and is to be served without a lease until
// the next [Serve] or [Stop]. After each turn, the node must read the store's epoch, and may send
// the reply only if that epoch equals the epoch under which the shard is served. The machine
// returns Confirm instead of Stop if Config.Witness is set and the store is not known to have a
// different epoch.
type Confirm struct {
	Shard  uint32
	Epoch  uint64
	Reason Reason
}

// Stop says that the shard must no longer be served.
type Stop struct {
	Shard  uint32
	Epoch  uint64
	Reason Reason
}

// Reason is the reason why a shard has lost its lease or is no longer served.
type Reason uint8

// The reasons.
const (
	// Lapsed means that the lease was not renewed in time.
	Lapsed Reason = iota
	// NotHeld means that a renewal found that the lock is not held.
	NotHeld
	// SessionEnded means that the session that held the lock is gone.
	SessionEnded
	// Superseded means that a higher epoch is known.
	Superseded
	// GivenUp means that the caller asked for the shard to be released.
	GivenUp
)

// String returns the reason as it appears in logs.
func (w Reason) String() string {
	return [...]string{"lapsed", "not_held", "session_ended", "superseded", "given_up"}[w]
}

// Release tells the caller to release a lock, in one transaction that checks the index and writes
// the value. Whatever the outcome, the shard is never served under that epoch again. Pass the
// outcome to [Machine.Released].
type Release struct {
	Shard   uint32
	Index   uint64
	Session string
	Value   Value

	serial uint64
}

func (Create) decision()  {}
func (Acquire) decision() {}
func (Renew) decision()   {}
func (Rewrite) decision() {}
func (Raise) decision()   {}
func (Serve) decision()   {}
func (Extend) decision()  {}
func (Confirm) decision() {}
func (Stop) decision()    {}
func (Release) decision() {}

// Inherit describes the states that a new owner may start from, apart from the states in a shared
// store.
type Inherit struct {
	// Keep reports whether this node's states in memory are still current, because no other node
	// has raised the epoch since this node last served the shard.
	Keep bool
	// Handoff is the ID of the copy that may be installed, or "" if there is none.
	Handoff string
	// Replaces is the epoch that the lock had before, or 0 if the lock had no epoch.
	Replaces uint64
	// Known is the shard's highest epoch that the node knew when it chose the new epoch.
	Known uint64
}

// Loads reports whether a node may load states from its own, unshared store, given the epoch under
// which the states were written. If the result is false and there is no handoff, the shard starts
// empty.
func (i Inherit) Loads(written uint64) bool {
	return written >= i.Known && (i.Replaces == 0 || written == i.Replaces)
}
