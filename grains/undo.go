package grains

import (
	"fmt"
	"log/slog"
	"math"
	"unsafe"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
)

// A turn that may change a state first takes a snapshot of that state. The snapshot is used to
// roll back the turn, and to find the fields that the turn changed so that only those fields need
// checking. The state is not encoded until the commit.

// sharedState holds the data that all states of a kind in one shard share. States that have not
// had a turn yet point to machine.common instead, which is common to all shards and never changes.
type sharedState struct {
	*machine

	// saved is true if the fields below hold the state as it was before the current turn.
	saved      bool
	metaAt     *stateMeta // the state's field meta
	metaBefore stateMeta  // a copy of the struct that metaAt points to
	// If the state type contains no references, snapshot points to ownSnapshot. For other types, the
	// shard only borrows a snapshot for each turn, because a snapshot grows as large as the
	// largest state that it has held. A few snapshots then serve all shards and stay in the CPU
	// caches.
	snapshot    *snapshot
	ownSnapshot snapshot
	release     func() // gives a borrowed snapshot back; nil if the snapshot is not borrowed
	// turn numbers the turns. It skips a number if a state may have had a turn elsewhere; see lastRead.
	turn uint64
}

// snapshot is a copy of a state.
type snapshot struct {
	plan.Snapshot

	read lastRead // zero unless the snapshot equals a state that has just been read
}

// Save is like plan.Snapshot.Save.
func (s *snapshot) Save(value unsafe.Pointer) error {
	if s.read.log != nil {
		s.read = lastRead{}
	}
	return s.Snapshot.Save(value)
}

func newSharedState(m *machine) *sharedState {
	// The storage for ownSnapshot lies next to the sharedState, so that the snapshots of
	// different shards do not share a cache line.
	shared, spare := m.form.newShared()
	shared.machine = m
	if m.form.plan.Plain() {
		shared.ownSnapshot.Snapshot = m.form.plan.Snapshot(spare.value())
		shared.snapshot = &shared.ownSnapshot
		return shared
	}
	shared.release = func() {
		if shared.snapshot != nil {
			m.snapshots.Put(shared.snapshot)
			shared.snapshot, shared.saved = nil, false
		}
	}
	return shared
}

// Begin implements kind.Undoer.
func (s *state) Begin(log kind.State) {
	holder, _ := log.(*state)
	shared := holder.sharedState
	if shared == &shared.common {
		shared = newSharedState(shared.machine)
		holder.sharedState = shared
	}
	if s.sharedState != shared {
		s.sharedState = shared
		shared.turn++
	}
	shared.turn++
	shared.saved = false
}

// remember takes a snapshot of a state that is about to be changed.
func (shared *sharedState) remember(s *state) error {
	if shared.snapshot == nil {
		shared.snapshot = shared.borrowSnapshot()
	}
	if err := shared.snapshot.Save(s.value()); err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "the state of %s has %v", shared.name, err)
	}
	shared.rememberMeta(s)
	return nil
}

// rememberMeta completes a snapshot that has the state's value.
func (shared *sharedState) rememberMeta(s *state) {
	shared.saved, shared.metaAt = true, s.meta
	if s.meta != nil {
		shared.metaBefore = *s.meta
	}
}

func (m *machine) borrowSnapshot() *snapshot {
	if used, ok := m.snapshots.Get().(*snapshot); ok {
		return used
	}
	return &snapshot{Snapshot: m.form.plan.Snapshot(m.form.newState().value())}
}

// Copy implements kind.Detacher.
func (s *state) Copy() (kind.State, error) {
	m := s.sharedState.machine
	clone := m.newState()
	if s.meta != nil {
		clone.meta = cloneMeta(s.meta, *s.meta)
	}
	if r := s.undecoded(); r.record != nil || r.unreadable != nil { // the state has no value
		return clone, nil
	}
	snapshot := m.borrowSnapshot()
	defer m.snapshots.Put(snapshot)
	if err := snapshot.Save(s.value()); err != nil {
		return nil, err
	}
	return clone, snapshot.Clone(clone.value())
}

// cloneMeta returns the metadata for a copy of a state, given the address and the value of the original's.
func cloneMeta(at *stateMeta, value stateMeta) *stateMeta {
	if at == &noRecord {
		return at
	}
	return &value
}

// Undo implements kind.Undoer.
func (s *state) Undo() {
	shared := s.sharedState
	if !shared.saved {
		return
	}
	shared.saved = false
	s.meta = shared.metaAt
	if s.meta != nil && !s.Absent() {
		*s.meta = shared.metaBefore
	}
	s.loseIf(shared.snapshot.Restore(s.value()))
}

// Detach implements kind.Detacher.
func (s *state) Detach() kind.State {
	shared := s.sharedState
	clone := shared.newState()
	var err error
	if !shared.saved { // the handler is a read, or the record is being decoded
		err = shared.remember(s)
	}
	if err == nil {
		err = shared.snapshot.Clone(clone.value())
	}
	if shared.metaAt != nil {
		clone.meta = cloneMeta(shared.metaAt, shared.metaBefore)
	}
	if record := clone.undecoded().record; record != nil {
		clone.seal(record, errDecodeHangs)
	}
	clone.loseIf(err)
	return clone
}

// loseIf marks the state as unreadable if err says that the state's value could not be restored.
// An unreadable state is never stored, so the grain's record is left unchanged.
func (s *state) loseIf(err error) {
	if err != nil {
		s.seal(nil, fmt.Errorf("a turn could not be undone, because the state has %w", err))
	}
}

// copy copies the state s into the first argument, for use by a slow handler.
func (shared *sharedState) copy(to, s *state) error {
	to.sharedState = &shared.common
	if err := shared.remember(s); err != nil {
		return err
	}
	shared.saved = false
	if err := shared.snapshot.Clone(to.value()); err != nil {
		return failure.Wrap(err, failure.HandlerFailed, "the state of %s has %v", shared.name, err)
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
	s.meta = other.meta
	if s.empty() {
		return nil
	}
	if _, err := s.sharedState.form.plan.Settle(s.value()); err != nil {
		return failure.Wrap(err, failure.InvalidField, "the new state of %s/%s has %v", s.sharedState.name, t.Key(), err)
	}
	return s.grow(t, MaxStateBytes) // large enough to force an exact measurement
}

// checked reports whether, before the current turn, the value was known to survive encoding and
// decoding. The zero value of a flat type always survives. The zero value of another type may not
// survive. A freshly decoded state may not survive either, because decoding may have left a field
// zero.
func (s *state) checked() bool {
	if s.meta == nil {
		return s.sharedState.form.flat != nil
	}
	return s.meta.checked
}

// check verifies that the state can be encoded and decoded after a turn, and reports whether the
// turn changed the state. It settles the state, which then behaves like one that has just been loaded.
func (shared *sharedState) check(s *state, t *kind.Turn) (changed bool, err error) {
	at := s.value()
	if s.meta == nil && shared.form.fixed() && shared.form.flat.Check(at) == nil {
		return !shared.snapshot.Unchanged(at), nil
	}
	if s.Absent() {
		return shared.checkAbsent(s, t)
	}
	growth, err := shared.snapshot.Settle(at)
	if err == nil && growth == 0 {
		return false, nil
	}
	if err == nil && !s.checked() {
		growth, err = shared.form.plan.Settle(at)
	}
	switch {
	case err != nil && s.empty(): // a zero value that cannot be encoded is stored as no record
		s.meta = &noRecord
		return true, nil
	case err != nil:
		return false, failure.Wrap(err, failure.HandlerFailed, "the new state of %s/%s has %v; the change was undone", shared.name, t.Key(), err)
	}
	return true, s.grow(t, growth)
}

// checkAbsent is like check, for a grain that did not exist before the turn or that the turn has deleted.
func (shared *sharedState) checkAbsent(s *state, t *kind.Turn) (changed bool, err error) {
	s.meta = nil
	changed, err = shared.check(s, t)
	if !changed || s.empty() {
		s.meta = &noRecord
	}
	return changed, err
}

// settleAbsent follows a turn that has changed the state. If the grain still has no record, a load would not give it the
// empty maps and slices that the turn has made. Those of a message are nil already.
func (s *state) settleAbsent() {
	if s.Absent() && !s.sharedState.form.message {
		s.clear()
	}
}

// fixed reports whether the type is flat and has no strings, so that all of its states are small.
func (f *stateForm) fixed() bool { return f.flat != nil && !f.flat.HasText() }

// grow adds the given number of bytes to the estimated size of a checked state. The state is
// encoded in only two cases: if the size may have crossed a limit, or to drop unknown JSON members
// whose enclosing structs may no longer exist.
func (s *state) grow(t *kind.Turn, growth int) error {
	if s.meta == nil {
		s.meta = new(stateMeta)
	}
	m, size := s.meta, int(s.meta.size)+growth
	m.checked = true
	m.vacant = m.vacant && s.empty()
	if size <= largeState || (m.large && size <= MaxStateBytes) {
		m.size = int32(size)
		if !s.undecoded().unknown.Nested() {
			return nil
		}
	}
	name := s.sharedState.name
	b, unknown, err := s.write(nil)
	switch {
	case err != nil:
		return failure.Wrap(err, failure.HandlerFailed, "the new state of %s/%s has %v; the change was undone", name, t.Key(), err)
	case len(b) > MaxStateBytes:
		return failure.New(failure.Limit, "the state of %s/%s would be too large: %.1f MiB, limit 1 MiB; store its items under separate keys; %s",
			name, t.Key(), math.Ceil(10*float64(len(b))/MaxStateBytes)/10, kind.EncodedSizes)
	case len(b) > largeState && !m.large:
		t.Log().Warn("a grain's state is large", slog.String("kind", string(name)), slog.String("key", t.Key()),
			slog.Int("bytes", len(b)), slog.Int("limit", MaxStateBytes))
	}
	m.keep(unknown)
	m.measured(len(b))
	return nil
}

// measured records the exact size of the encoded state.
func (m *stateMeta) measured(size int) {
	m.size, m.large = int32(min(size, math.MaxInt32)), size > largeState
}

// keep records the unknown members of a state that is not sealed.
func (m *stateMeta) keep(unknown *plan.Unknown) {
	m.undecoded = nil
	if unknown != nil {
		m.undecoded = &undecoded{unknown: unknown}
	}
}
