package plan

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"unsafe"
)

// AppendCanonical appends an encoding of a Go value that is meant for hashing. The encoding is
// JSON in which the members of every object are sorted and zero-valued struct fields are omitted.
// Different values therefore have different encodings, but adding or reordering struct fields does
// not change the encoding. Stored hashes depend on this format. AppendCanonical returns the same
// errors as [Plan.AppendJSON].
func (p *Plan) AppendCanonical(b []byte, value unsafe.Pointer) ([]byte, error) {
	e := encoder{plan: p, canonical: true}
	b, err := e.value(b, p.root, value)
	e.release()
	return b, err
}

// sortMembers sorts the members of the object at the end of b.
func sortMembers(b []byte, start int) []byte {
	all := splitObject(slices.Clone(b[start:]))
	slices.SortFunc(all, func(a, b pair) int { return strings.Compare(a.name, b.name) })
	return appendObject(b[:start], all)
}

// canonicalMarshaler appends the output of a type's own marshaler, with the JSON members sorted.
// If a struct's marshaler writes the fields under their default JSON names, the zero-valued fields
// are omitted as for any other struct.
func (e *encoder) canonicalMarshaler(b []byte, n *node, p unsafe.Pointer) ([]byte, error) {
	encoded, err := e.marshal(nil, n, p)
	if err != nil {
		return nil, err
	}
	var tree any
	decoder := json.NewDecoder(bytes.NewReader(encoded))
	decoder.UseNumber()
	if err := decoder.Decode(&tree); err != nil {
		return nil, n.cannotBe("read back", err)
	}
	if object, ok := tree.(map[string]any); ok && n.typ.Kind() == reflect.Struct {
		for _, f := range reflect.VisibleFields(n.typ) {
			if v, err := n.value(p).FieldByIndexErr(f.Index); err == nil && f.IsExported() && v.IsZero() {
				delete(object, parseTag(f).name)
			}
		}
	}
	if encoded, err = json.Marshal(tree); err != nil {
		return nil, n.cannotBe("written", err)
	}
	return append(b, encoded...), nil
}
