package grains

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/invariants"
)

// This file undoes the changes that reads and index functions make to a state. A test world keeps them instead, so that it
// can fail the test.

// lastRead identifies a read that has left its state unchanged. Its snapshot also serves a read in the very next turn, so a
// grain that gets many reads is copied only once. Between two turns, a state changes only by getting another meta.
type lastRead struct {
	log  *sharedState
	meta *stateMeta
	turn uint64
}

// beginRead is sharedState.remember for a read handler.
func (s *state) beginRead() error {
	shared := s.sharedState
	if shared.snapshot == nil {
		shared.snapshot = shared.borrowSnapshot()
	}
	if shared.snapshot.read != (lastRead{shared, s.meta, shared.turn - 1}) {
		return shared.remember(s)
	}
	if invariants.Enabled && s.differsFrom(shared.snapshot) {
		invariants.Fail("a state has changed between two reads")
	}
	shared.rememberMeta(s)
	return nil
}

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
	} else if shared.release != nil && s.meta != nil && !s.Absent() && !s.HasUnstored() {
		shared.snapshot.read = lastRead{shared, s.meta, shared.turn}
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
func (s *state) differsFrom(saved *snapshot) bool {
	growth, err := saved.Check(s.value())
	return growth != 0 || err != nil
}
