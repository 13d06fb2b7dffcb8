package shape

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// OfMessage returns the detailed type of a protobuf message, or its outline.
func OfMessage(m protoreflect.MessageDescriptor, detailed bool) Type {
	d := messageDescriber{t: make(Type), seen: make(map[protoreflect.FullName]string), detailed: detailed}
	d.addMessage(Root, m)
	return d.t
}

// AddProtoJSON adds a protobuf message that is stored as ProtoJSON.
func (t Type) AddProtoJSON(path string, m protoreflect.MessageDescriptor) {
	d := messageDescriber{t: t, seen: make(map[protoreflect.FullName]string), detailed: true, json: true}
	d.addMessage(path, m)
}

// HasOwnJSON reports whether the ProtoJSON of a message is something else than an object of its fields.
func HasOwnJSON(m protoreflect.MessageDescriptor) bool {
	switch strings.TrimPrefix(m.ParentFile().Path(), "google/protobuf/") {
	case "any.proto", "duration.proto", "field_mask.proto", "struct.proto", "timestamp.proto", "wrappers.proto":
		return m.FullName().Parent() == "google.protobuf"
	default:
		return false
	}
}

type messageDescriber struct {
	t        Type
	seen     map[protoreflect.FullName]string // the path of each first occurrence
	detailed bool
	json     bool
}

// pick returns the argument for the describer's encoding.
func (d *messageDescriber) pick(binary, json string) string {
	if d.json {
		return json
	}
	return binary
}

// add adds a message or an enum, and reports whether this is its first occurrence.
func (d *messageDescriber) add(path string, name protoreflect.FullName, form string) bool {
	if first, ok := d.seen[name]; ok {
		d.t[path] = first
		return false
	}
	d.t[path] = form
	d.seen[name] = path
	return true
}

func (d *messageDescriber) addMessage(path string, m protoreflect.MessageDescriptor) {
	if d.json && HasOwnJSON(m) {
		d.t[path] = string(m.FullName())
		return
	}
	if !d.add(path, m.FullName(), d.pick(message, jsonMessage)) {
		return
	}
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		at := fmt.Sprintf("%s#%d", Field(path, d.pick(string(f.Name()), f.JSONName())), f.Number())
		if oneof := f.ContainingOneof(); oneof != nil && !oneof.IsSynthetic() {
			d.t[oneofOf+at] = string(oneof.Name())
		}
		if d.json && f.IsMap() {
			d.t[at], d.t[at+Keys] = Map, f.MapKey().Kind().String()
			at += Elements
			f = f.MapValue()
		}
		if f.Cardinality() == protoreflect.Repeated {
			d.t[at] = List
			at += Elements
		}
		switch {
		case f.Message() != nil:
			d.addMessage(at, f.Message())
		case f.Enum() != nil:
			d.addEnum(at, f.Enum())
		case d.json && f.Kind() == protoreflect.BytesKind:
			d.t[at] = "base64"
		default:
			d.t[at] = f.Kind().String()
		}
	}
}

func (d *messageDescriber) addEnum(path string, e protoreflect.EnumDescriptor) {
	if !d.detailed {
		d.t[path] = protoreflect.Int32Kind.String()
		return
	}
	if !d.add(path, e.FullName(), d.pick(enum, jsonEnum)) {
		return
	}
	for i := range e.Values().Len() {
		value := e.Values().Get(i)
		d.t[Field(path, string(value.Name()))] = fmt.Sprint(value.Number())
	}
}

// indexOfNumber returns the index of the field of a message that has the same number as another field, or -1.
func indexOfNumber(fields []string, other string) int {
	_, number, _ := strings.Cut(other, "#")
	return slices.IndexFunc(fields, func(field string) bool { return strings.HasSuffix(field, "#"+number) })
}
