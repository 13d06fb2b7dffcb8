package plan

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
)

// This file finds the methods and tags that encoding/json obeys from Go 1.27 on, and that a plan ignores.

var textAppender = reflect.TypeFor[encoding.TextAppender]()

// appendIgnored appends a warning for each such method or tag in t and its parts. It also looks inside types
// with marshalers, because a marshaler that calls encoding/json has the rules of its compiler.
func appendIgnored(all []string, t reflect.Type, seen map[reflect.Type]bool) []string {
	if seen[t] || t == numberType || t == timeType {
		return all
	}
	seen[t] = true
	if method, instead := ignoredMethod(t); method != "" {
		all = append(all, fmt.Sprintf("%v.%s is not called, because only some versions of Go know it; define %s", t, method, instead))
	}
	switch t.Kind() {
	case reflect.Map:
		return appendIgnored(appendIgnored(all, t.Key(), seen), t.Elem(), seen)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return appendIgnored(all, t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			tag := parseTag(f)
			if tag.skipped {
				continue
			}
			if part := ignoredPart(f, tag); part != "" {
				all = append(all, fmt.Sprintf("%q in the json tag of %v.%s has no effect, because only some versions of Go know it; remove it", part, t, f.Name))
			}
			all = appendIgnored(all, f.Type, seen)
		}
	default:
	}
	return all
}

// ignoredMethod returns the name of an ignored method that has no counterpart, and the name of that counterpart.
func ignoredMethod(t reflect.Type) (method, instead string) {
	pointer := reflect.PointerTo(t)
	_, marshals := pointer.MethodByName("MarshalJSONTo")
	_, unmarshals := pointer.MethodByName("UnmarshalJSONFrom")
	switch {
	case marshals && !encodesItself(t):
		return "MarshalJSONTo", "MarshalJSON and UnmarshalJSON"
	case unmarshals && !decodesItself(t):
		return "UnmarshalJSONFrom", "UnmarshalJSON"
	case pointer.Implements(textAppender) && !encodesItself(t):
		return "AppendText", "MarshalText and UnmarshalText"
	default:
		return "", ""
	}
}

// ignoredPart returns the name or the option in a field's tag that is ignored, if any.
func ignoredPart(f reflect.StructField, t tag) string {
	if name, _, _ := strings.Cut(f.Tag.Get("json"), ","); name != "" && !t.named {
		return name
	}
	for _, option := range t.options {
		if (option == "embed" && t.inline == nil) || strings.HasPrefix(option, "format:") || strings.HasPrefix(option, "case:") {
			return option
		}
	}
	return ""
}

// obeysLaterRules is true if encoding/json obeys what a plan ignores.
var obeysLaterRules = func() bool {
	text, _ := json.Marshal(struct { // it can always be written
		Inner struct{} `json:",embed"`
	}{})
	return string(text) == "{}"
}()

// hasLaterRules reports whether encoding/json treats a part of t differently than it does in Go 1.26.
func hasLaterRules(t reflect.Type) bool {
	return obeysLaterRules && appendIgnored(nil, t, make(map[reflect.Type]bool)) != nil
}
