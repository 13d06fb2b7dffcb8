package grains

import (
	"fmt"
	"log/slog"
	"math"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
)

// A turn that may change a state first takes a snapshot of that state. The snapshot is used to
// roll back the turn, and to find the fields that the turn changed so that only those fields need
// checking. The state is not encoded until the commit.

// sharedState holds the data that all states of a kind in one shard share. States that have not
// had a turn yet point to machine.shared instead, which is common to all shards and never changes.
type sharedState struct {
	*machine

	// armed is true if the fields below hold the state as it was before the current turn.
	armed bool
	more  *more
	was   more // a copy of the struct that the field named more points to
	// If the state type contains no references, snapshot points to the field named own. For other types, the
	// shard only borrows a snapshot for each turn, because a snapshot grows as large as the
	// largest state that it has held. A few snapshots then serve all shards and stay in the CPU
	// caches.
	snapshot *plan.Snapshot
	own      plan.Snapshot
	release  func() // gives a borrowed snapshot back; nil if the snapshot is not borrowed
}

func newSharedState(m *machine) *sharedState {
	// The storage for the snapshot in the field named own lies next to h, so that the snapshots of
	// different shards do not share a cache line.
	h, spare := m.form.newShared()
	h.machine = m
	if m.form.plan.Plain() {
		h.own = m.form.plan.Snapshot(spare.value())
		h.snapshot = &h.own
		return h
	}
	h.release = func() {
		if h.snapshot != nil {
			m.snapshots.Put(h.snapshot)
			h.snapshot, h.armed = nil, false
		}
	}
	return h
}

// Begin implements kind.Undoer.
func (s *state) Begin(log kind.State) {
	l, _ := log.(*state)
	h := l.sharedState
	if h == &h.shared {
		h = newSharedState(h.machine)
		l.sharedState = h
	}
	if s.sharedState != h {
		s.sharedState = h
	}
	h.armed = false
}

// remember takes a snapshot of a state that is about to be changed.
func (h *sharedState) remember(s *state) error {
	if h.snapshot == nil {
		h.snapshot = h.borrowSnapshot()
	}
	if err := h.snapshot.Save(s.value()); err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "the state of %s has %v", h.name, err)
	}
	h.armed, h.more = true, s.more
	if s.more != nil {
		h.was = *s.more
	}
	return nil
}

func (m *machine) borrowSnapshot() *plan.Snapshot {
	if snapshot, ok := m.snapshots.Get().(*plan.Snapshot); ok {
		return snapshot
	}
	return new(m.form.plan.Snapshot(m.form.newState().value()))
}

// Copy implements kind.Detacher.
func (s *state) Copy() (kind.State, error) {
	m := s.sharedState.machine
	own := m.newState()
	if s.more != nil {
		own.more = cloneMore(s.more, *s.more)
	}
	if r := s.rare(); r.record != nil || r.unreadable != nil { // the state has no value
		return own, nil
	}
	snapshot := m.borrowSnapshot()
	defer m.snapshots.Put(snapshot)
	if err := snapshot.Save(s.value()); err != nil {
		return nil, err
	}
	return own, snapshot.Clone(own.value())
}

// cloneMore returns the metadata for a copy of a state, given the address and the value of the original's.
func cloneMore(at *more, value more) *more {
	if at == &noRecord {
		return at
	}
	return &value
}

// Undo implements kind.Undoer.
func (s *state) Undo() {
	h := s.sharedState
	if !h.armed {
		return
	}
	h.armed = false
	s.more = h.more
	if s.more != nil && !s.absent() {
		*s.more = h.was
	}
	s.loseIf(h.snapshot.Restore(s.value()))
}

// Detach implements kind.Detacher.
func (s *state) Detach() kind.State {
	h := s.sharedState
	own := h.newState()
	var err error
	if !h.armed { // the handler is a read, or the record is being decoded
		err = h.remember(s)
	}
	if err == nil {
		err = h.snapshot.Clone(own.value())
	}
	if h.more != nil {
		own.more = cloneMore(h.more, h.was)
	}
	if record := own.rare().record; record != nil {
		own.seal(record, errDecodeHangs)
	}
	own.loseIf(err)
	return own
}

// loseIf marks the state as unreadable if err says that the state's value could not be restored.
// An unreadable state is never stored, so the grain's record is left unchanged.
func (s *state) loseIf(err error) {
	if err != nil {
		s.seal(nil, fmt.Errorf("a turn could not be undone, because the state has %w", err))
	}
}

// copy copies the state s into the first argument, for use by a slow handler.
func (h *sharedState) copy(to, s *state) error {
	to.sharedState = &h.shared
	if err := h.remember(s); err != nil {
		return err
	}
	h.armed = false
	if err := h.snapshot.Clone(to.value()); err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "the state of %s has %v", h.name, err)
	}
	return nil
}

// take moves the value of another state into s. That other state must not be used afterwards.
func (s *state) take(other *state) {
	s.sharedState.form.plan.Move(s.value(), other.value())
}

// replace replaces the whole state with a state that is known to be encodable, and checks the new
// state's size.
func (s *state) replace(t *kind.Turn, other *state) error {
	if err := s.sharedState.remember(s); err != nil {
		return err
	}
	s.take(other)
	s.more = other.more
	if s.empty() {
		return nil
	}
	return s.grow(t, MaxStateBytes) // large enough to force an exact measurement
}

// checked reports whether, before the current turn, the value was known to survive encoding and
// decoding. The zero value of a flat type always survives. The zero value of another type may not
// survive. A freshly decoded state may not survive either, because decoding may have left a field
// zero.
func (s *state) checked() bool {
	if s.more == nil {
		return s.sharedState.form.flat != nil
	}
	return s.more.checked
}

// check verifies that the state can be encoded and decoded after a turn, and reports whether the
// turn changed the state.
func (h *sharedState) check(s *state, t *kind.Turn) (changed bool, err error) {
	at := s.value()
	if s.more == nil && h.form.fixed() && h.form.flat.Check(at) == nil {
		return !h.snapshot.Unchanged(at), nil
	}
	if s.absent() {
		return h.checkAbsent(s, t)
	}
	growth, err := h.snapshot.Check(at)
	if err == nil && growth == 0 {
		return false, nil
	}
	if err == nil && !s.checked() {
		growth, err = h.form.plan.Check(at)
	}
	switch {
	case err != nil && s.empty(): // a zero value that cannot be encoded is stored as no record
		s.more = &noRecord
		return true, nil
	case err != nil:
		return false, failure.Wrap(err, failure.HandlerFailed, "the new state of %s/%s has %v; the change was undone", h.name, t.Key(), err)
	}
	return true, s.grow(t, growth)
}

// checkAbsent is like check, for a grain that did not exist before the turn or that the turn has deleted.
func (h *sharedState) checkAbsent(s *state, t *kind.Turn) (changed bool, err error) {
	s.more = nil
	changed, err = h.check(s, t)
	if !changed || s.empty() {
		s.more = &noRecord
	}
	return changed, err
}

// fixed reports whether the type is flat and has no strings, so that all of its states are small.
func (f *stateForm) fixed() bool { return f.flat != nil && !f.flat.HasText() }

// grow adds the given number of bytes to the estimated size of a checked state. The state is
// encoded in only two cases: if the size may have crossed a limit, or to drop unknown JSON members
// whose enclosing structs may no longer exist.
func (s *state) grow(t *kind.Turn, growth int) error {
	if s.more == nil {
		s.more = new(more)
	}
	m, size := s.more, int(s.more.size)+growth
	m.checked = true
	m.vacant = m.vacant && s.empty()
	if size <= largeState || (m.large && size <= MaxStateBytes) {
		m.size = int32(size)
		if !s.rare().unknown.Nested() {
			return nil
		}
	}
	name := s.sharedState.name
	b, unknown, err := s.write(nil)
	switch {
	case err != nil:
		return failure.Wrap(err, failure.HandlerFailed, "the new state of %s/%s has %v; the change was undone", name, t.Key(), err)
	case len(b) > MaxStateBytes:
		return failure.New(failure.Limit, "the state of %s/%s would be too large: %.1f MiB, limit 1 MiB; store its items under separate keys",
			name, t.Key(), math.Ceil(10*float64(len(b))/MaxStateBytes)/10)
	case len(b) > largeState && !m.large:
		t.Log().Warn("a grain's state is large", slog.String("kind", string(name)), slog.String("key", t.Key()),
			slog.Int("bytes", len(b)), slog.Int("limit", MaxStateBytes))
	}
	m.keep(unknown)
	m.measured(len(b))
	return nil
}

// measured records the exact size of the encoded state.
func (m *more) measured(size int) {
	m.size, m.large = int32(min(size, math.MaxInt32)), size > largeState
}

// keep records the unknown members of a state that is not sealed.
func (m *more) keep(unknown *plan.Unknown) {
	m.rare = nil
	if unknown != nil {
		m.rare = &rare{unknown: unknown}
	}
}
