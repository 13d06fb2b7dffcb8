package client

import (
	"slices"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// An operation tells its shard only up to which number everything is settled. In two cases, it also carries the numbers
// that are settled ahead of that.
//
// A write to a lock can reach its shard after the caller has given up and made further calls: it may be on a
// slower connection, or on one that the client considers broken. A late request would hold the lock for nobody,
// and a late release would end the owner's next hold. So each write to the same lock reports the number as settled.
//
// And while one call waits for a long time, the shard would keep the results of all later waits, and write them with
// each commit of the session.

// maxUntold is the number of waits, settled out of order, at which the next operation tells the shard about them.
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
		all.pruneAbandoned()
		all.abandoned = append(all.abandoned, abandonedWrite{c.number, c.hash})
	}
}

// pruneAbandoned forgets the abandoned writes that s.settled includes.
func (s *sequence) pruneAbandoned() {
	s.abandoned = slices.DeleteFunc(s.abandoned, func(w abandonedWrite) bool { return w.number <= s.settled })
}

func (s *sequence) hasAbandoned(hash uint16) bool {
	s.pruneAbandoned()
	return slices.ContainsFunc(s.abandoned, func(w abandonedWrite) bool { return w.hash == hash })
}

// tellAhead returns the numbers above s.settled that are settled or abandoned.
func (s *sequence) tellAhead() (offsets callinfo.Offsets) {
	s.untold = 0
	for n := s.last; n > s.settled; n-- {
		if s.marked(n) {
			offsets = offsets.With(n - s.settled - 1)
		}
	}
	s.pruneAbandoned()
	for _, w := range s.abandoned {
		offsets = offsets.With(w.number - s.settled - 1)
	}
	return offsets
}

// settledAhead returns what a numbered command must tell the shard. It returns nil if there is nothing.
func (s *session) settledAhead(c *command) *callinfo.SettledAhead {
	follows := c.method.Kind == handles.KindLock && (s.nonBlocking.hasAbandoned(c.hash) || s.waits.hasAbandoned(c.hash))
	if !follows && s.waits.untold < maxUntold {
		return nil
	}
	return &callinfo.SettledAhead{NonBlocking: s.nonBlocking.tellAhead(), Waits: s.waits.tellAhead()}
}
