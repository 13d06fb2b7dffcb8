package client

import "testing"

// TestReservedNumberEndsWithItsSession checks that a call loses its reserved number along with its session. If it kept the
// number, its target could get none in the next session, and the call would wait behind the whole overflow queue.
func TestReservedNumberEndsWithItsSession(t *testing.T) {
	t.Parallel()
	s := &session{state: sessionOpen}
	c := &call{command: &command{state: commandSent, generation: s.generation}, place: &place{target: waitTarget{key: "k"}}}
	s.overflow.reserved = []*call{c}
	next := &call{command: &command{state: commandNeedsNumber}, place: c.place}
	s.overflow.queued.push(next)

	s.reclaimReserved()
	if s.overflow.allowsReserved(next.place.target) {
		t.Fatal("a target can have two reserved numbers")
	}
	s.forget()
	s.reclaimReserved()
	if s.overflow.firstToPass() != next {
		t.Error("a reserved number of the lost session keeps the target's next call from passing")
	}
}
