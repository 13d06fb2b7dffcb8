package actors

import (
	"sync/atomic"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/actors/internal/epochs"
	"github.com/quern-io/quern/internal/kind"
)

// Each shard starts an epoch at a different number, and shardNumbers is the range over which those
// starting points are spread. As a result, a fencing token from one shard is very unlikely to be
// valid in another shard.
const shardNumbers = 1 << 24

// changeSpread is the range over which processes spread the first numbers of their changes in an epoch. Two
// copies of a store can reach the same epoch, but are then very unlikely to use the same numbers.
const changeSpread = 1 << 30

// numbers holds the counters of a shard. The counters outlive activations, so that this process
// never issues a number twice.
//
// The numbers of an activation start from its epoch, which is durable and higher than all earlier
// epochs, so the numbers themselves need not be stored. The shard raises its epoch long before the
// counters reach the numbers of the next one; see ownership.renewEpoch.
type numbers struct {
	part
	// Invariant: no commit starts while the counters last and change need a higher epoch.
	last    uint64        // the last result of numbers.next
	change  uint64        // the last result of nextChange
	event   uint64        // the last result of nextEvent
	unnamed atomic.Uint64 // counts the results of newIdentity
}

// enter advances the counter to this shard's first number in an epoch.
func (ns *numbers) enter(epoch uint64) {
	s := ns.shard
	ns.last = max(ns.last, epoch<<epochs.Shift+uint64(s.id)*shardNumbers/uint64(len(s.rt.shards)))
	ns.skipChanges(epoch<<epochs.Shift + xxhash.Sum64String(s.rt.process)%changeSpread)
}

// neededEpoch returns the lowest epoch under which the shard may go on counting.
func (ns *numbers) neededEpoch() uint64 { return epochs.Covering(max(ns.last, ns.change)) }

// skipToRenewal advances the counters until the given amount of numbers is left before the epoch must be raised.
func (ns *numbers) skipToRenewal(left uint64) {
	to := ns.neededEpoch()<<epochs.Shift + epochs.Reserve - left
	ns.last = max(ns.last, to)
	ns.skipChanges(to)
}

// skipChanges makes the numbers of later changes higher than n.
func (ns *numbers) skipChanges(n uint64) { ns.change = max(ns.change, n) }

// nextChange is like next, for the changes of tracked grains.
func (ns *numbers) nextChange() uint64 {
	ns.change++
	return ns.change
}

// latest returns the number that numbers.next returned last.
func (ns *numbers) latest() uint64 { return ns.last }

// nextEvent returns the next number for a watch event. Events are numbered in the order of their
// turns.
func (ns *numbers) nextEvent() uint64 {
	ns.event++
	return ns.event
}

// next implements [Turn.Next].
func (ns *numbers) next() uint64 {
	ns.last++
	return ns.last
}

// newIdentity returns a unique identity for a call that has neither a session nor an idempotency
// key, and whose retries therefore cannot be recognized.
func (ns *numbers) newIdentity() kind.Identity {
	s := ns.shard
	return kind.Identity{Of: s.rt.process, Number: ns.unnamed.Add(1)*uint64(len(s.rt.shards)) + uint64(s.id)}
}
