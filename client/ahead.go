package client

import (
	"math/bits"
	"slices"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// An operation tells its shard up to which number everything is settled. Some operations also carry the numbers that are
// settled ahead of that.
//
// Each wait does so. While one call waits for a long time, the shard would otherwise keep the results of all later waits,
// and write them with each commit of the session. And it would refuse their numbers once the window has passed that call.
// Other commands do so now and then, because no further wait may follow.
//
// A write to a lock can reach its shard after the caller has given up and made further calls: it may be on a
// slower connection, or on one that the client considers broken. A late request would hold the lock for nobody,
// and a late release would end the owner's next hold. So each write to the same lock reports the number as settled.

// maxUntold is the number of results that the shard may keep needlessly.
const maxUntold = 8

// abandonedWrite is a write to a lock whose result nobody waits for.
type abandonedWrite struct {
	number uint64
	hash   uint16 // of the key; a collision is harmless, because any abandoned write may be dropped
}

// noteAbandoned records that a command has been given up, if it is a numbered write to a lock.
func (e *engine) noteAbandoned(c *command, waits bool) {
	if c.number == 0 || c.method.Kind != handles.KindLock {
		return
	}
	if s := e.sessions[e.shard(c)]; c.generation == s.generation {
		all := s.sequence(waits)
		if c.number <= all.settled { // a straggler has no slot in the window, so it need not wait for the node's reply
			all.settle(c.number)
		}
		all.pruneAbandoned()
		all.abandoned = append(all.abandoned, abandonedWrite{c.number, c.hash})
	}
}

// pruneAbandoned forgets the abandoned writes that s.settled includes.
func (s *sequence) pruneAbandoned() {
	s.abandoned = slices.DeleteFunc(s.abandoned, func(w abandonedWrite) bool { return w.number <= s.settled })
}

// mayHaveAbandoned reports whether a write to a lock may have been abandoned with a number above s.done.
func (s *sequence) mayHaveAbandoned(hash uint16) bool {
	s.pruneAbandoned()
	return len(s.stragglers) > 0 || slices.ContainsFunc(s.abandoned, func(w abandonedWrite) bool { return w.hash == hash })
}

// countAhead returns how many numbers are settled out of order.
func (s *sequence) countAhead() uint64 { return s.last - s.done() - uint64(s.open+len(s.stragglers)) }

// isDue counts a command, and reports whether it should free the shard of results. The operation that does so can get
// lost, so it is repeated at growing intervals.
func (s *sequence) isDue() bool {
	if s.countAhead() < maxUntold {
		s.untold = min(s.untold, maxUntold)
		return false
	}
	if s.untold >= maxUntold {
		s.untold, s.since = 0, 0
	}
	s.since++
	return bits.OnesCount(s.since) == 1
}

// ahead returns a list for a callinfo.SettledAhead, in which the abandoned numbers are settled too.
func (s *sequence) ahead() callinfo.List {
	s.pruneAbandoned()
	told := sequence{marks: s.marks}
	for _, w := range s.abandoned {
		told.mark(w.number, true)
	}
	highest := s.last
	for highest > s.settled && !told.marked(highest) {
		highest--
	}
	if highest == s.done() {
		return nil
	}
	numbers := slices.Clone(s.stragglers) // the window passes a number only if a higher one is settled
	for n := s.settled + 1; n < highest; n++ {
		if !told.marked(n) {
			numbers = append(numbers, n)
		}
	}
	return callinfo.ListOf(append(numbers, highest)...)
}

// settledAhead returns what a numbered command must tell the shard, or nil. The argument waits is the command's sequence.
func (s *session) settledAhead(c *command, waits bool) *callinfo.SettledAhead {
	if c.method.Kind == handles.KindLock && (s.nonBlocking.mayHaveAbandoned(c.hash) || s.waits.mayHaveAbandoned(c.hash)) {
		return &callinfo.SettledAhead{NonBlocking: s.nonBlocking.ahead(), Waits: s.waits.ahead()}
	}
	if (waits && s.waits.countAhead() > 0) || s.waits.isDue() {
		return &callinfo.SettledAhead{Waits: s.waits.ahead()}
	}
	return nil
}
