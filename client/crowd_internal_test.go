package client

import "testing"

// TestSpareEndsWithItsSession checks that a call loses its spare along with its session. If it kept the spare, its line
// could get none in the next session, and the call would stand behind the whole crowd.
func TestSpareEndsWithItsSession(t *testing.T) {
	t.Parallel()
	s := &session{state: sessionOpen}
	c := &call{command: &command{state: commandSent, generation: s.generation}, place: &place{line: line{key: "k"}}}
	s.crowd.spares = []*call{c}
	next := &call{command: &command{state: commandNeedsNumber}, place: c.place}
	s.crowd.standing.push(next)

	s.reclaimSpares()
	if s.crowd.allowsSpare(next.place.line) {
		t.Fatal("a line can have two spares")
	}
	s.forget()
	s.reclaimSpares()
	if s.crowd.firstToPass() != next {
		t.Error("a spare of the lost session keeps the line's next call from passing")
	}
}
