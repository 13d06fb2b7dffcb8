package schema

import (
	"cmp"
	"slices"
	"strings"
)

// sampleValues limits the size of a sample. Without a limit, the size would be exponential in the
// number of types that refer to each other.
const sampleValues = 500

// Sample returns JSON for a person to fill in. It has every member of an object, the first member of
// a oneof, and one element of an array or a map. It leaves out the members that would repeat an
// enclosing type, and those for which no valid value is known.
func (s *Schema) Sample() string {
	w := sampler{left: sampleValues}
	return cmp.Or(w.value(s), "null")
}

type sampler struct {
	left      int
	enclosing []*Schema
}

// value returns a sample of s, or "" if it has none.
func (w *sampler) value(s *Schema) string {
	w.left--
	if w.left < 0 || slices.Contains(w.enclosing, s) {
		return ""
	}
	w.enclosing = append(w.enclosing, s)
	defer func() { w.enclosing = w.enclosing[:len(w.enclosing)-1] }()
	switch {
	case s.Placeholder != "":
		return s.Placeholder
	case s.target != nil:
		return w.value(s.target)
	case s.AnyOf != nil:
		return w.value(s.AnyOf[0])
	case s.Items != nil:
		return w.array(s)
	case slices.Contains(s.Type, "object"):
		return w.object(s)
	default:
		return ""
	}
}

func (w *sampler) array(s *Schema) string {
	if s.MinItems == nil {
		return "[" + w.value(s.Items) + "]"
	}
	var items []string
	for range *s.MinItems {
		item := w.value(s.Items)
		if item == "" {
			return ""
		}
		items = append(items, item)
	}
	return "[" + strings.Join(items, ",") + "]"
}

func (w *sampler) object(s *Schema) string {
	var members, oneofs []string
	for _, p := range s.Properties {
		if p.Oneof != "" && slices.Contains(oneofs, p.Oneof) {
			continue
		}
		if value := w.value(p.Schema); value != "" {
			members, oneofs = append(members, quote(p.Name)+":"+value), append(oneofs, p.Oneof)
		}
	}
	if values, ok := s.Values.(*Schema); ok {
		if key, value := w.value(s.Keys), w.value(values); key != "" && value != "" {
			members = append(members, key+":"+value)
		}
	}
	return "{" + strings.Join(members, ",") + "}"
}
