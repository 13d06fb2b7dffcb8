package grains

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
)

// This file undoes the changes that reads and index functions make to a state. A test world keeps them instead, so that it
// can fail the test.

// endRead undoes the change of a read handler, if prepare has taken a snapshot. The reply may share memory with the
// state, so it must have been encoded or copied.
func (s *state) endRead(t *kind.Turn, read *handler) {
	shared := s.sharedState
	if !shared.saved {
		return
	}
	if s.differsFrom(shared.snapshot) {
		shared.warn(t.Log(), t.Key(), changingRead, read)
		s.Undo()
	}
	shared.saved = false // otherwise a refusal would clear the fields that are not stored
}

// readOnly calls a function that runs the program's code on the state, and then undoes its change like endRead. It has
// its own snapshot, so it works within a write and off the shard.
func (s *state) readOnly(read func()) error {
	_, err := s.undoAfter(read)
	return err
}

// undoAfter is like readOnly, and also reports whether there was a change to undo.
func (s *state) undoAfter(read func()) (undone bool, _ error) {
	m := s.sharedState.machine
	if m.tested {
		read()
		return false, nil
	}
	snapshot := m.borrowSnapshot()
	defer m.snapshots.Put(snapshot)
	err := snapshot.Save(s.value())
	if err == nil {
		read()
		undone = s.differsFrom(snapshot)
		if undone {
			err = snapshot.Restore(s.value())
			s.loseIf(err)
		}
	}
	if err != nil {
		return false, failure.Wrap(err, failure.HandlerFailed, "the state of %s has %v", m.name, err)
	}
	return undone, nil
}

// differsFrom reports whether a stored field has changed since a snapshot was taken.
func (s *state) differsFrom(snapshot *plan.Snapshot) bool {
	growth, err := snapshot.Check(s.value())
	return growth != 0 || err != nil
}
