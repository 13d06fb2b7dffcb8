package client

import (
	"slices"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// A write to a lock can reach its shard after the caller has given up and made further calls: it may be on a
// slower connection, or on one that the client considers broken. A late request would hold the lock for nobody,
// and a late release would end the owner's next hold. The shard rejects settled numbers, but it learns of a number
// only when all lower ones are settled too. Until then, each write to the same lock lists the number.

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

func (s *sequence) abandonedAt(hash uint16) (numbers []uint64) {
	s.pruneAbandoned()
	for _, w := range s.abandoned {
		if w.hash == hash {
			numbers = append(numbers, w.number)
		}
	}
	return numbers
}

// abandonedAt returns the numbers of the abandoned writes to a lock, or nil if there are none.
func (s *session) abandonedAt(hash uint16) *callinfo.Abandoned {
	nonBlocking, waits := s.nonBlocking.abandonedAt(hash), s.waits.abandonedAt(hash)
	if nonBlocking == nil && waits == nil {
		return nil
	}
	return &callinfo.Abandoned{NonBlocking: nonBlocking, Waits: waits}
}
