package plan

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strings"
	"time"
	"unsafe"
)

// A form is one of the ways in which an encoder writes JSON.
type form uint8

const (
	standardForm  form = iota // see Plan.AppendJSON
	canonicalForm             // see Plan.AppendCanonical
	prunedForm                // see Plan.AppendPruned
	normalForm                // see Plan.AppendNormal
)

// AppendCanonical appends an encoding of a Go value that is meant for hashing. The encoding is
// JSON in which the members of every object are sorted and zero-valued struct fields are omitted.
// Different values therefore have different encodings, but adding or reordering struct fields does
// not change the encoding. Stored hashes depend on this format. AppendCanonical returns the same
// errors as [Plan.AppendJSON].
func (p *Plan) AppendCanonical(b []byte, value unsafe.Pointer) (_ []byte, _ Forms, err error) {
	e := encoder{plan: p, form: canonicalForm}
	b, err = e.value(b, p.root, value)
	e.release()
	return b, Forms{Pruned: !e.unpruned && !e.irregular, Normal: !e.abnormal, Varies: e.varies}, err
}

// Forms relates the canonical form of a value to its other forms.
type Forms struct {
	// Pruned and Normal are true if [Plan.AppendPruned] or [Plan.AppendNormal] would append the same bytes, as for most values.
	Pruned, Normal bool
	// Varies is true if a value with the same meaning can have another canonical form.
	Varies bool
}

// AppendPruned appends the output of encoding/json with sorted members, and without the members that
// are blank; see [IsBlank]. It treats map entries and struct fields alike, so different values can
// have the same encoding. Stored hashes depend on this format.
func (p *Plan) AppendPruned(b []byte, value unsafe.Pointer) ([]byte, error) {
	e := encoder{plan: p, form: prunedForm}
	text, err := e.value(b, p.root, value)
	e.release()
	if err == nil && !e.irregular {
		return text, nil
	}
	if text, err = json.Marshal(p.root.value(value).Interface()); err != nil {
		return nil, err
	}
	tree, err := decodeTree(text)
	if err != nil {
		return nil, err
	}
	prune(tree)
	out := bytes.NewBuffer(b)
	standard := json.NewEncoder(out)
	standard.SetEscapeHTML(false)
	err = standard.Encode(tree)
	return bytes.TrimSuffix(out.Bytes(), []byte("\n")), err
}

func decodeTree(text []byte) (tree any, err error) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	err = decoder.Decode(&tree)
	return tree, err
}

// prune removes the object members that are null, empty or zero, the innermost first.
func prune(v any) {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			prune(member)
			if IsBlank(member) {
				delete(v, name)
			}
		}
	case []any:
		for _, element := range v {
			prune(element)
		}
	}
}

// IsBlank reports whether a decoded JSON value is null, false, 0 or empty.
func IsBlank(value any) bool {
	switch v := value.(type) {
	case map[string]any:
		return len(v) == 0
	case []any:
		return len(v) == 0
	default:
		return v == nil || v == false || v == "" || v == json.Number("0")
	}
}

// omitsZero reports whether a field is left out because the form is canonical and the field is zero.
func (e *encoder) omitsZero(f *field, p unsafe.Pointer) (zero bool) {
	n := f.node
	e.irregular = e.irregular || (f.guarded && n.kind != kindTime) // see zeroTest
	if e.form == prunedForm {
		return false
	}
	blank := n.mode&quoted == 0 // whether the zero value is known to be blank
	switch n.kind {
	case kindString:
		zero = *(*string)(p) == ""
	case kindBool, kindInt, kindUint:
		zero = loadUint(p, n.size) == 0
	case kindPointer, kindSlice, kindMap:
		zero = target(p) == nil
	case kindTime:
		t := (*time.Time)(p)
		zero, blank = n.value(p).IsZero() || (e.form == normalForm && t.IsZero()), false
		e.noteSpelling(zero || !t.IsZero())
	default:
		zero, blank = n.value(p).IsZero(), false
	}
	e.unpruned = e.unpruned || (zero && !blank)
	return zero
}

// pruneMember removes the last member from b if the form is pruned and the member is blank. The
// arguments are the indexes at which the member and its value start. A comma follows the value.
func (e *encoder) pruneMember(b []byte, member, value int) []byte {
	switch string(b[value : len(b)-1]) {
	case "null", "false", "0", `""`, "[]", "{}":
		if e.form == prunedForm {
			return b[:member]
		}
		e.unpruned = true
	}
	return b
}

// sortFields fills in n.sorted.
func (n *node) sortFields() {
	if slices.ContainsFunc(n.fields, func(f field) bool { return f.role == stored && f.label == "" }) {
		return
	}
	n.sorted = slices.SortedFunc(slices.Values(n.fields), func(a, b field) int {
		return strings.Compare(strings.TrimSuffix(a.label, `":`), strings.TrimSuffix(b.label, `":`))
	})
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
	if n.marshaler.byValue && isSimple(encoded) {
		return append(b, e.respell(encoded)...), nil
	}
	e.irregular = true
	tree, err := decodeTree(encoded)
	if err != nil {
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
	return append(b, e.respell(encoded)...), nil
}

// isSimple reports whether compact JSON is a scalar that encoding/json would write in the same way.
func isSimple(text []byte) bool {
	return !bytes.ContainsAny(text, "{[\\<>&\u2028\u2029")
}
