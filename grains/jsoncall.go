package grains

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/internal/plan"
)

// RefuseJSON implements kind.Restricter. An unknown member may come from a later version of the client, so it is
// refused only if its object lacks a field, for which it may have been meant.
func (m *machine) RefuseJSON(request proto.Message) error {
	q := encodedCommand(request)
	h := m.find(q.GetMethod())
	if h == nil {
		return nil // the turn reports it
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

// findMistake returns an error if JSON that can be decoded has null for a number, or an unknown member in
// place of a field.
func (c *coder) findMistake(b []byte) error {
	if gap := c.findGap(b, nil, plan.Gap.IsNullNumber); gap != nil {
		return errors.New(gap.Describe("the JSON"))
	}
	if c.message {
		var value any
		if err := json.Unmarshal(b, &value); err != nil {
			return err
		}
		return misplacedMember(c.newMessage().ProtoReflect().Descriptor(), value)
	}
	s := fieldSearch{subject: "the request", fields: make(map[reflect.Type][]namedField), wary: true}
	s.text(c.goType, b)
	if s.found.GetSuspect() {
		return errors.New(s.found.GetMessage())
	}
	return nil
}

// misplacedMember is findMistake's search for unknown members in the decoded JSON of a message.
func misplacedMember(of protoreflect.MessageDescriptor, value any) error {
	object, _ := value.(map[string]any)
	if of.ParentFile().Package() == "google.protobuf" { // such types have their own JSON
		return nil
	}
	unknown := maps.Clone(object)
	missing := ""
	for i := range of.Fields().Len() {
		f := of.Fields().Get(i)
		name := f.JSONName()
		if _, found := object[name]; !found {
			name = f.TextName()
		}
		if _, found := object[name]; !found {
			missing = f.JSONName()
		}
		delete(unknown, name)
		if err := misplacedWithin(f, object[name]); err != nil {
			return err
		}
	}
	maps.DeleteFunc(unknown, func(_ string, value any) bool { return plan.IsBlank(value) })
	if len(unknown) == 0 || missing == "" {
		return nil
	}
	return fmt.Errorf("%s has no field %.100q, and lacks %q", of.Name(), slices.Sorted(maps.Keys(unknown))[0], missing)
}

// misplacedWithin applies misplacedMember to the messages in a field.
func misplacedWithin(f protoreflect.FieldDescriptor, value any) error {
	of, values := f.Message(), []any{value}
	switch {
	case f.IsMap():
		entries, _ := value.(map[string]any)
		of = f.MapValue().Message()
		values = slices.Collect(maps.Values(entries))
	case f.IsList():
		values, _ = value.([]any)
	}
	if of == nil || value == nil {
		return nil
	}
	for _, one := range values {
		if err := misplacedMember(of, one); err != nil {
			return err
		}
	}
	return nil
}
