// Package shape describes the stored types of a kind, and finds the changes that would misread or lose
// stored data. It is part of Quern's engine; programs do not import it.
//
// A shape has only what decides how a value is stored. It omits the names of Go types, the order of
// fields, and pointers. The JSON of a [Kind] is a stored format, in stores and in the files of users.
package shape

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
)

// Kind is the shape of a kind in one version of a program.
type Kind struct {
	Name   string  `json:"kind"` // the stored name
	Values []Value `json:"values"`
	// Dropped lists the fields and collections that the program has removed on purpose.
	Dropped []string `json:"-"`
	// Converted lists the methods that take the entries of a feed with upgrades.
	Converted []string `json:"-"`
}

// Converts reports whether the entries of feeds that wait in a place are upgraded. Other messages are not.
func (k *Kind) Converts(v *Value) bool {
	return v.Place == Request && slices.Contains(k.Converted, v.Name)
}

// Value is the shape of the values in one place.
type Value struct {
	Place Place `json:"place"`
	// Name is the name of the collection, the method or the task.
	Name string `json:"name,omitempty"`
	// Key is the kind.KeyType of a table.
	Key string `json:"key,omitempty"`
	// Versions holds the type as which the program reads each version.
	Versions map[uint32]Type `json:"versions"`
	// Retired is the highest version that the program has declared to be no longer stored, or 0.
	Retired uint32 `json:"retired,omitempty"`
}

// Current returns the version that the kind writes in the place of v, or 0 if it lacks the place.
func (k *Kind) Current(v *Value) (version uint32) {
	if own := k.find(v); own != nil {
		version = slices.Max(slices.Collect(maps.Keys(own.Versions)))
	}
	return version
}

// Place says where values are stored.
type Place string

// The places. Task and Result are the request and the reply of a task.
const (
	State      Place = "state"
	Collection Place = "collection"
	Request    Place = "request"
	Reply      Place = "reply"
	Task       Place = "task"
	Result     Place = "result"
)

// Label returns the name by which users know the place.
func (v *Value) Label() string {
	switch v.Place {
	case State:
		return string(State)
	case Collection:
		return v.Name
	default:
		return v.Name + "." + string(v.Place)
	}
}

// Type maps the path of each part of a type, such as $.Lines.*.Cents, to the part's form, such as int64.
// If a part occurs again, its form is the path of its first occurrence.
type Type map[string]string

// The paths and forms that have a special meaning.
const (
	Root     = "$"
	Elements = ".*"
	Keys     = ".key"
	// MessageName is not a path. It maps to the name of a protobuf message, if that name is stored.
	MessageName = "message"
	// oneofOf, followed by the path of a field, maps to the name of the field's oneof.
	oneofOf = "oneof of "

	Struct = "struct"
	List   = "list"
	Array  = "array of " // followed by the length
	Map    = "map"
	Quoted = "quoted " // followed by the form of a field with the JSON option "string"
	Custom = "custom"  // the type decodes itself
	// The fields of a message have names such as cents#1.
	message = "message"
)

var escaper = strings.NewReplacer("%", "%25", ".", "%2E")

// Field returns the path of a field.
func Field(path, name string) string { return path + "." + escaper.Replace(name) }

// OfMessage returns the shape of a protobuf message.
func OfMessage(m protoreflect.MessageDescriptor) Type {
	t := make(Type)
	t.addMessage(Root, m, make(map[protoreflect.FullName]string))
	return t
}

func (t Type) addMessage(path string, m protoreflect.MessageDescriptor, seen map[protoreflect.FullName]string) {
	if first, ok := seen[m.FullName()]; ok {
		t[path] = first
		return
	}
	t[path], seen[m.FullName()] = message, path
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		at := fmt.Sprintf("%s.%s#%d", path, f.Name(), f.Number())
		if oneof := f.ContainingOneof(); oneof != nil && !oneof.IsSynthetic() {
			t[oneofOf+at] = string(oneof.Name())
		}
		if f.Cardinality() == protoreflect.Repeated {
			t[at] = List
			at += Elements
		}
		switch {
		case f.Message() != nil:
			t.addMessage(at, f.Message(), seen)
		case f.Kind() == protoreflect.EnumKind:
			t[at] = protoreflect.Int32Kind.String()
		default:
			t[at] = f.Kind().String()
		}
	}
}
