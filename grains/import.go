package grains

import (
	"bytes"
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/jsonvalue"
	"github.com/quern-io/quern/internal/kind"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Exported and imported states are JSON, so that people can read them.

var _ kind.Transcriber = (*machine)(nil)

// takeImport replaces the state with an imported state.
func (s *state) takeImport(t *kind.Turn, q *kind.Import) (changed bool, err error) {
	h := s.sharedState
	record, _ := kind.CutMark(q.GetState())
	record, err = h.fromJSON(record)
	if err != nil {
		return false, err
	}
	next := h.newState()
	if len(record) > 0 {
		if next, err = h.decodeImported(t, record); isTooNew(err) {
			return false, err
		} else if err != nil {
			return false, failure.Wrap(err, failure.InvalidField, "cannot decode the state: %s", excerpt(err))
		}
	}
	want, err := next.Append(nil)
	if err != nil {
		return false, failure.Wrap(err, failure.InvalidField, "cannot encode the state: %v", err)
	}
	absent, same := false, false // a state that cannot be decoded or encoded counts as present and different
	if s.readable(t) {
		have, err := s.Append(nil)
		absent, same = err == nil && len(have) == 0, err == nil && kind.SameState(have, want)
	}
	if !q.Replaces(absent, same) {
		return false, nil
	}
	if q.Trial && !q.Unknown.GetSuspect() {
		q.Unknown = cmp.Or(h.unknownFieldOf(record), q.Unknown)
	}
	return true, s.replace(t, next)
}

// decodeImported is like decodeSupervised, but also accepts integers that are written as 3.0 or 1e3.
func (m *machine) decodeImported(t *kind.Turn, record []byte) (*state, error) {
	s, err := m.decodeSupervised(t, record)
	if err == nil {
		return s, nil
	}
	var e storev1.GrainState
	if proto.Unmarshal(record, &e) != nil || e.GetType() != 0 {
		return nil, err
	}
	plain, changed := jsonvalue.Integers(e.GetState())
	if !changed {
		return nil, err
	}
	e.State = plain
	if record, err = proto.Marshal(&e); err != nil {
		return nil, err
	}
	return m.decodeSupervised(t, record)
}

// unknownFieldOf returns a member of a record's JSON state for which the state type has no field, or
// nil if there is no such member. The search skips records of earlier versions, because the Upgrade
// function for that version decides which members matter.
func (m *machine) unknownFieldOf(record []byte) *quernv1.UnknownField {
	var e storev1.GrainState
	if m.form.message || proto.Unmarshal(record, &e) != nil || e.GetVersion() != m.version {
		return nil
	}
	return unknownField(m.form.goType, e.GetState())
}

// isTooNew reports whether err means that a record was stored by a later version of the kind.
func isTooNew(err error) bool {
	e, ok := err.(*failure.Error)
	return ok && e.Reason == failure.StateTooNew
}

// formOf returns the state type of a version, or nil if the version is unknown. Version 0 means the
// current version.
func (m *machine) formOf(version uint32) *stateForm {
	if version == 0 || version == m.version {
		return &m.form
	}
	if u := m.upgradeFrom(int(version)); u != nil {
		return &u.form
	}
	return nil
}

// newMessage returns an empty state of a type that is a protobuf message.
func (f *stateForm) newMessage() proto.Message { return f.asMessage(f.newState()) }

// ToJSON implements kind.Transcriber.
func (m *machine) ToJSON(record []byte) ([]byte, bool) {
	record, _ = kind.CutMark(record)
	var e storev1.GrainState
	if proto.Unmarshal(record, &e) != nil || len(e.ProtoReflect().GetUnknown()) > 0 {
		return nil, false
	}
	if e.GetType() == 0 {
		return record, true
	}
	of := m.formOf(e.GetVersion())
	if of == nil || !of.message || of.typ != e.GetType() {
		return nil, false
	}
	text, ok := messageToJSON(e.GetState(), of.newMessage)
	if !ok {
		return nil, false
	}
	record, err := proto.Marshal(&storev1.GrainState{Version: e.GetVersion(), State: text})
	return record, err == nil
}

// messageToJSON converts an encoded message to JSON. The function "empty" returns an empty message
// of the right type. messageToJSON returns false if the conversion would lose data.
func messageToJSON(b []byte, empty func() proto.Message) (text []byte, ok bool) {
	stored := empty()
	if proto.Unmarshal(b, stored) != nil {
		return nil, false
	}
	text, err := appendMessageJSON(nil, stored)
	if err != nil {
		return nil, false
	}
	read := empty() // check the round trip, because JSON drops unknown protobuf fields
	if decodeMessageJSON(text, read, true) != nil {
		return nil, false
	}
	before, _ := encodeMessage(stored)
	after, err := encodeMessage(read)
	return text, err == nil && bytes.Equal(before, after)
}

// fromJSON converts an imported record into the format that the kind stores.
func (m *machine) fromJSON(record []byte) ([]byte, error) {
	if len(record) == 0 {
		return nil, nil
	}
	var e storev1.GrainState
	if err := proto.Unmarshal(record, &e); err != nil {
		return nil, failure.Wrap(err, failure.InvalidField, "the state is not a valid grain record")
	}
	of := m.formOf(e.GetVersion())
	if e.GetType() != 0 || of == nil { // any problem is reported when the record is decoded
		return record, nil
	}
	e.Version, e.Type = cmp.Or(e.GetVersion(), m.version), of.typ
	if of.message {
		state := of.newMessage()
		if err := decodeMessageJSON(e.GetState(), state, true); err != nil {
			return nil, failure.Wrap(err, failure.InvalidField, "the state is not a valid %s: %s", state.ProtoReflect().Descriptor().FullName(), excerpt(err))
		}
		var err error
		if e.State, err = encodeMessage(state); err != nil {
			return nil, failure.Wrap(err, failure.InvalidField, "cannot encode the state: %v", err)
		}
	}
	return proto.Marshal(&e)
}
