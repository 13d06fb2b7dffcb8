package grains

import (
	"errors"
	"reflect"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/values/plan"
)

// RefuseJSON implements kind.Restricter. An unknown member may come from a later version of the client, so a kind
// that is not strict refuses it only if it looks like a mistake.
func (m *machine) RefuseJSON(request proto.Message) error {
	q := encodedCommand(request)
	h := m.find(q.GetMethod())
	if h == nil {
		return nil // the turn reports it
	}
	if m.strict {
		_, _, err := h.decode(&command{Request: q.GetRequest(), Encoding: asJSON, Strict: true}, nil)
		return err
	}
	err := catchPanic(func() error {
		if _, err := h.request.decode(q.GetRequest(), asJSON, true); err == nil {
			return nil
		}
		if _, _, err := h.decode(q, nil); err == nil { // otherwise the turn reports it
			return h.request.findMistake(q.GetRequest())
		}
		return nil
	})
	if err != nil {
		return h.invalidRequest(err)
	}
	return nil
}

// findMistake returns an error if JSON that can be decoded has null for a number, or a member that seems to be misspelled.
func (c *coder) findMistake(b []byte) error {
	if gap := c.findGap(b, nil, plan.Gap.IsNullNumber); gap != nil {
		return errors.New(gap.Describe("the JSON"))
	}
	if c.message {
		return nil
	}
	s := fieldSearch{subject: "the request", fields: make(map[reflect.Type][]namedField)}
	s.text(c.goType, b)
	if s.found.GetSuspect() {
		return errors.New(s.found.GetMessage())
	}
	return nil
}
