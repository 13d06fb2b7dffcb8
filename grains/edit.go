package grains

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// edit replaces the state for an operator, if it still is the one that the operator has seen.
func (s *state) edit(t *kind.Turn, q *command) (changed bool, err error) {
	h := s.sharedState
	if err := requireOperator(t, "edit"); err != nil {
		return false, err
	}
	var in quernv1.MaintenanceServiceEditRequest
	if err := proto.Unmarshal(q.GetRequest(), &in); err != nil {
		return false, failure.Wrap(err, failure.InvalidField, "cannot decode the edit")
	}
	next, err := h.parseState(t, in.GetState())
	if err != nil {
		return false, err
	}
	var have, want answer
	if err := s.show(t, &have); err != nil {
		return false, err
	}
	if err := next.show(t, &want); err != nil {
		return false, err
	}
	switch readable := s.readable(t); {
	case readable && bytes.Equal(have.GetReply(), want.GetReply()): // for example, the edit is being repeated
		return false, nil
	case string(have.GetReply()) != in.GetWas():
		return false, failure.New(failure.ConditionFailed, "the state of %s/%s has changed since it was read; nothing was done", h.name, t.Key())
	case readable && h.form.message && !s.showsEverything(t, in.GetWas()):
		return false, failure.New(failure.ConditionFailed, "the state of %s/%s has fields that this program does not know, and an edit would lose them", h.name, t.Key())
	}
	return true, s.replace(t, next)
}

// showsEverything reports whether a text holds all the data of a state that is a protobuf message.
func (s *state) showsEverything(t *kind.Turn, text string) bool {
	shown, err := s.sharedState.parseState(t, text)
	return err == nil && proto.Equal(shown.message(), s.message())
}

// parseState decodes a state from JSON that has only the fields of the current type.
func (m *machine) parseState(t *kind.Turn, text string) (*state, error) {
	s := m.newState()
	err := supervise(t, func() error {
		if err := m.states.coder.decodeInto([]byte(text), s.value(), asJSON, true); err != nil {
			return err
		}
		_, err := m.form.plan.Check(s.value())
		return err
	})
	if err != nil {
		return nil, failure.Wrap(err, failure.InvalidField, "the new state is not a valid %s: %s", typeName(m.form.goType), excerpt(err))
	}
	return s, nil
}

// requireOperator returns an error unless the turn was started by the given command of quern grain.
func requireOperator(t *kind.Turn, command string) error {
	if caller, _ := t.Info.Grain(); caller != kind.Operator || t.Message || t.ReadOnly {
		return failure.New(failure.Denied, "only quern grain %s may call $%[1]s", command)
	}
	return nil
}
