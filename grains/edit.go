package grains

import (
	"bytes"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// edit replaces the state for an operator, if it still is the one that the operator has seen.
func (s *state) edit(t *kind.Turn, q *command) (changed bool, err error) {
	shared := s.sharedState
	if err := t.RequireOperator("edit"); err != nil {
		return false, err
	}
	var in quernv1.MaintenanceServiceEditRequest
	if err := proto.Unmarshal(q.GetRequest(), &in); err != nil {
		return false, failure.Wrap(err, failure.InvalidField, "cannot decode the edit")
	}
	next, err := shared.parseState(t, in.GetState())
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
	readable := s.readable(t)
	switch {
	case readable && bytes.Equal(have.GetReply(), want.GetReply()): // for example, the edit is being repeated
		return false, shared.checkWhole(t, in.GetState(), have.GetReply())
	case string(have.GetReply()) != in.GetWas():
		return false, failure.New(failure.ConditionFailed, "the state of %s/%s has changed since it was read; nothing was done", shared.name, t.Key())
	case readable && shared.form.message && !s.showsEverything(t, in.GetWas()):
		return false, failure.New(failure.ConditionFailed, "the state of %s/%s has fields that this program does not know, and an edit would lose them", shared.name, t.Key())
	}
	var was []byte
	if readable {
		was = have.GetReply()
	}
	if err := shared.checkWhole(t, in.GetState(), was); err != nil {
		return false, err
	}
	if expires := s.Due(); expires != 0 {
		next.meta = &stateMeta{expires: expires}
	}
	return true, s.replace(t, next)
}

// checkWhole returns an error unless the text of an edit spells out the new state. It may leave out
// only members that are zero in the old state too.
func (m *machine) checkWhole(t *kind.Turn, text string, was []byte) error {
	var gap *plan.Gap
	err := supervise(t, func() error {
		gap = m.states.coder.findGap([]byte(text), was, func(g plan.Gap) bool { return g.Kind != plan.Missing || !g.Known || g.Erases })
		return nil
	})
	if err != nil {
		return failure.Wrap(err, failure.InvalidField, "cannot check the new state: %s", excerpt(err))
	}
	if gap != nil {
		return failure.New(failure.InvalidField, "%s; an edit replaces the whole state, so give each member its value, even if that is zero; nothing was done", gap.Describe("the new state"))
	}
	return nil
}

// showsEverything reports whether a text holds all the data of a state that is a protobuf message.
func (s *state) showsEverything(t *kind.Turn, text string) bool {
	shown, err := s.sharedState.parseState(t, text)
	return err == nil && proto.Equal(shown.message(), s.message())
}

// parseState decodes a state from JSON that has only the fields of the current type.
func (m *machine) parseState(t *kind.Turn, text string) (*state, error) {
	if strings.TrimSpace(text) == "" {
		return nil, failure.New(failure.InvalidField, "the new state is empty; nothing was done")
	}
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
