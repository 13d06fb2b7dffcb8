package grains

import (
	"cmp"
	text "encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
)

// problemsOf returns a validation error for each part of a type that JSON would lose. Protobuf
// messages and types with their own marshalers lose nothing. problemsOf does not ask a message for
// its name, because methods are declared during package initialization, when the name may not be
// available yet.
func problemsOf(t reflect.Type) []string {
	if t.Implements(aMessage) {
		return nil
	}
	if reflect.PointerTo(t).Implements(aMessage) {
		return []string{fmt.Sprintf("%v is a protobuf message, which must not be copied; use *%v", t, t)}
	}
	var found []string
	validateType(t, typeName(t), nil, func(problem string) { found = append(found, problem) })
	return found
}

var (
	aMessage = reflect.TypeFor[proto.Message]()
	encoders = []reflect.Type{reflect.TypeFor[json.Marshaler](), reflect.TypeFor[text.TextMarshaler]()}
	decoders = []reflect.Type{reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[text.TextUnmarshaler]()}
)

// validateType validates t recursively. The argument "seen" lists the enclosing types.
func validateType(t reflect.Type, name string, seen []reflect.Type, report func(string)) {
	if slices.Contains(seen, t) {
		return
	}
	seen = append(slices.Clip(seen), t)
	if k := t.Kind(); k != reflect.Pointer && k != reflect.Interface && slices.ContainsFunc(encoders, reflect.PointerTo(t).Implements) {
		if !slices.ContainsFunc(decoders, reflect.PointerTo(t).Implements) {
			report(fmt.Sprintf("%s has a custom marshaler but no unmarshaler; add an UnmarshalJSON method to %s", name, typeName(t)))
		}
		return
	}
	if t.Implements(aMessage) || reflect.PointerTo(t).Implements(aMessage) {
		report(fmt.Sprintf("%s is a protobuf message inside a plain Go type and cannot be encoded as JSON; store its fields instead, or make the outer type a message", name))
		return
	}
	switch t.Kind() {
	case reflect.Chan, reflect.Func, reflect.Complex64, reflect.Complex128, reflect.UnsafePointer, reflect.Uintptr:
		report(fmt.Sprintf("%s is a %v, which cannot be encoded as JSON", name, t.Kind()))
	case reflect.Interface:
		report(fmt.Sprintf("%s is an interface, which cannot be decoded from JSON; use a concrete type", name))
	case reflect.Pointer, reflect.Slice, reflect.Array:
		validateType(t.Elem(), name, seen, report)
	case reflect.Map:
		if k := t.Key().Kind(); k != reflect.String && (k < reflect.Int || k > reflect.Uint64) && !t.Key().Implements(encoders[1]) {
			report(fmt.Sprintf("%s is a map with %v keys, which cannot be encoded as JSON; use string or integer keys", name, t.Key()))
		}
		validateType(t.Elem(), name, seen, report)
	case reflect.Struct:
		validateFields(t, name, seen, report)
	default:
	}
}

func validateFields(t reflect.Type, name string, seen []reflect.Type, report func(string)) {
	names := make(map[string]string)
	for f := range t.Fields() {
		within := name + "." + f.Name
		inJSON, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		promoted := f.Anonymous && inJSON == ""
		switch {
		case f.Tag.Get("json") == "-", f.Name == "_":
			continue
		case promoted && !f.IsExported() && f.Type.Kind() == reflect.Pointer:
			report(within + " is an embedded pointer to an unexported type, which cannot be decoded from JSON; embed the type by value")
			continue
		case !f.IsExported() && (!f.Anonymous || f.Type.Kind() != reflect.Struct):
			report(within + ` is not exported and would be lost; export it, or tag it json:"-"`)
			continue
		case !promoted:
			inJSON = cmp.Or(inJSON, f.Name)
			if other := names[inJSON]; other != "" {
				report(fmt.Sprintf("%s has the same JSON name as %s (%s) and would be lost; give it a unique name", within, other, inJSON))
			}
			names[inJSON] = within
		}
		validateType(f.Type, within, seen, report)
	}
}
