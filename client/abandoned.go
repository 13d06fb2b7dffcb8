package client

import (
	"slices"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// A request for a lock can reach its shard after the caller has given up and released the lock: it may be on a
// slower connection, or on one that the client considers broken. It would then hold the lock for nobody. The
// shard rejects settled numbers, but it learns of a number only when all lower ones are settled too. Until
// then, each release lists the number.

// noteAbandoned records that nobody waits for the result of a command any more, if the command requests a lock.
func (e *engine) noteAbandoned(c *command, waits bool) {
	if c.method != handles.LockAcquire || c.number == 0 {
		return
	}
	if s := e.sessions[e.shard(c)]; c.generation == s.generation {
		all := s.sequence(waits)
		all.abandoned = append(all.pruneAbandoned(), c.number)
	}
}

// pruneAbandoned removes the abandoned numbers that s.settled includes, and returns the others.
func (s *sequence) pruneAbandoned() []uint64 {
	s.abandoned = slices.DeleteFunc(s.abandoned, func(n uint64) bool { return n <= s.settled })
	return s.abandoned
}

// listsAbandoned reports whether a command has to list abandoned numbers, which only a single operation can do.
func (s *session) listsAbandoned(c *command) bool {
	return c.method == handles.LockRelease && c.numbered && s.abandoned() != nil
}

// abandoned returns the numbers that a release lists, or nil. They are valid while engine.mu is held.
func (s *session) abandoned() *callinfo.Abandoned {
	nonBlocking, waits := s.nonBlocking.pruneAbandoned(), s.waits.pruneAbandoned()
	if len(nonBlocking)+len(waits) == 0 {
		return nil
	}
	return &callinfo.Abandoned{NonBlocking: nonBlocking, Waits: waits}
}
