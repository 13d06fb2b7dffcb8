package plan

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"unsafe"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/internal/values/shape"
)

// This file handles the pointers to protobuf messages in JSON. A nil pointer is null, unless it is the whole value,
// which counts as an empty message. Snapshots do not support such pointers.

// IsMessagePointer reports whether t is a pointer to a protobuf message.
func IsMessagePointer(t reflect.Type) bool {
	return t.Kind() == reflect.Pointer && t.Implements(protoMessage)
}

// AppendProtoJSON appends m as ProtoJSON, without the white space that protojson inserts at random. The message must
// have no cycle.
func AppendProtoJSON(b []byte, m proto.Message) ([]byte, error) {
	return appendProtoJSON(b, m, false)
}

// AppendSparse is like [Plan.AppendJSON], but omits the unset fields of protobuf messages, so that the result stays
// the same if a message gets a new field.
func (p *Plan) AppendSparse(b []byte, value unsafe.Pointer) ([]byte, error) {
	e := encoder{plan: p, sparse: true}
	return e.root(b, value)
}

func appendProtoJSON(b []byte, m proto.Message, sparse bool) ([]byte, error) {
	all, err := protojson.MarshalOptions{EmitDefaultValues: !sparse}.MarshalAppend(b, m)
	if err != nil {
		return nil, err
	}
	return all[:len(b)+removeSpaces(all[len(b):])], nil
}

// removeSpaces removes the spaces between the tokens of valid JSON in place, and returns the new length.
func removeSpaces(text []byte) (length int) {
	if bytes.IndexByte(text, ' ') < 0 {
		return len(text)
	}
	start := 0 // of the bytes that have yet to be moved
	for at := 0; at < len(text); {
		switch text[at] {
		case '"':
			at = stringEnd(text, at)
		case ' ':
			length += copy(text[length:], text[start:at])
			at++
			start = at
		default:
			at++
		}
	}
	return length + copy(text[length:], text[start:])
}

// newMessage returns an empty message with the pointer type t.
func newMessage(t reflect.Type) proto.Message {
	v := reflect.New(t.Elem())
	if wrapper := Of(t.Elem()).root.marshaler; wrapper != nil {
		wrapper.embedded.Allocate(v.UnsafePointer())
	}
	m, _ := reflect.TypeAssert[proto.Message](v)
	return m
}

// descriptor describes the message of a node with kindProtoJSON.
func (n *node) descriptor() protoreflect.MessageDescriptor {
	return newMessage(n.typ).ProtoReflect().Descriptor()
}

// protoJSON appends the message that the pointer at p refers to. The forms for hashes have the wire format
// instead, which does not change if the message gets a new field.
func (e *encoder) protoJSON(b []byte, n *node, p unsafe.Pointer) ([]byte, error) {
	m, _ := reflect.TypeAssert[proto.Message](n.value(p))
	if target(p) == nil {
		if n != e.plan.root {
			return append(b, "null"...), nil
		}
		m = newMessage(n.typ)
	}
	if e.form != standardForm {
		encoded, err := Of(n.typ.Elem()).AppendHashedMessage(nil, reflect.ValueOf(m).UnsafePointer())
		encoded = e.repack(encoded)
		return append(base64.StdEncoding.AppendEncode(append(b, '"'), encoded), '"'), err
	}
	levels := maxLevels(m.ProtoReflect().Descriptor())
	if levels > maxDepth {
		if err := checkNesting(trail{}, m.ProtoReflect()); err != nil {
			return nil, err
		}
	}
	all, err := appendProtoJSON(b, m, e.sparse)
	if err != nil {
		return nil, n.messageError(err)
	}
	if text := all[len(b):]; e.depth+min(levels, len(text)/2) > maxDepth && e.depth+depthOf(text) > maxDepth {
		return nil, tooDeep()
	}
	return all, nil
}

// decodeProtoJSON sets the pointer v to a new message, which is empty if b is. Even if strict is false, an
// unknown name of an enum's value is an error, because the field would silently get another value.
func decodeProtoJSON(b []byte, v reflect.Value, strict bool) (complete bool, err error) {
	m := newMessage(v.Type())
	v.Set(reflect.ValueOf(m))
	if len(b) == 0 {
		return true, nil
	}
	if err = protojson.Unmarshal(b, m); err == nil || strict {
		return err == nil, err
	}
	if err := (protojson.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(b, m); err != nil {
		return false, err
	}
	var s strangers
	s.message(m.ProtoReflect().Descriptor(), b, 0)
	return false, s.enum
}

// strangers searches valid ProtoJSON for names that a descriptor neither has nor reserves.
type strangers struct {
	unknown, missing string // see Plan.Renamed
	last             string // the name of an unknown member that is not zero
	enum             error
}

func (s *strangers) message(of protoreflect.MessageDescriptor, b []byte, depth int) {
	if depth > usualDepth || shape.HasOwnJSON(of) {
		return
	}
	var unknown []byte
	fields := of.Fields()
	given := make([]bool, fields.Len())
	for _, m := range splitObject(b) {
		f := fields.ByJSONName(m.name)
		if f == nil {
			f = fields.ByTextName(m.name)
		}
		if f != nil {
			given[f.Index()] = true
			s.field(f, m.value, depth+1)
		} else if isSet(m.value) && !isExtension(m.name) && !reserves(of, m.name) {
			unknown, s.last = m.quoted, m.name
		}
	}
	if absent := slices.Index(given, false); absent >= 0 && unknown != nil {
		s.unknown, s.missing = string(unknown), strconv.Quote(fields.Get(absent).JSONName())
	}
}

func (s *strangers) field(f protoreflect.FieldDescriptor, b []byte, depth int) {
	switch {
	case f.IsMap():
		for _, entry := range splitObject(b) {
			s.value(f.MapValue(), entry.value, depth)
		}
	case f.IsList():
		for _, element := range splitArray(b) {
			s.value(f, element, depth)
		}
	default:
		s.value(f, b, depth)
	}
}

func (s *strangers) value(f protoreflect.FieldDescriptor, b []byte, depth int) {
	if f.Message() != nil {
		s.message(f.Message(), b, depth)
	}
	e := f.Enum()
	if e == nil {
		return
	}
	text, isName := unquote(b)
	if name := protoreflect.Name(text); isName && e.Values().ByName(name) == nil && !e.ReservedNames().Has(name) {
		s.enum = fmt.Errorf("the enum %s has no value %.100q; if that was removed, reserve its name", e.FullName(), name)
	}
}

// isSet is like hasValue, for an unknown field of a message. Only its conventional name identifies the zero of an enum.
func isSet(value []byte) bool {
	return hasValue(value) && !bytes.HasSuffix(value, []byte(`UNSPECIFIED"`))
}

func isExtension(member string) bool { return strings.HasPrefix(member, "[") }

// reserves reports whether a message reserves the name of the field that a member stands for.
func reserves(m protoreflect.MessageDescriptor, member string) bool {
	member = strings.ReplaceAll(member, "_", "")
	for i := range m.ReservedNames().Len() {
		if strings.EqualFold(strings.ReplaceAll(string(m.ReservedNames().Get(i)), "_", ""), member) {
			return true
		}
	}
	return false
}
