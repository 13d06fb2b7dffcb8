package plan

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"unicode/utf8"
	"unsafe"

	"google.golang.org/protobuf/proto"
)

// marshaler describes a type that encodes or decodes itself.
type marshaler struct {
	// shape describes the type's memory. The field is nil if the type is opaque.
	shape *node
	// regular describes the type as if the type had no methods. This description is used to encode
	// a type that has an unmarshaler but no marshaler.
	regular *node
	// decodes is true if the type's unmarshaler is called. See destination.
	decodes bool
	// fields holds the JSON names that the fields of a struct would have without its methods.
	fields map[string]bool
	// embedded is set if the type is a message only because it embeds one.
	embedded Path
	// byValue is true if encoding/json calls the same marshaler whether or not a value is addressable.
	byValue bool
}

var (
	jsonMarshaler   = reflect.TypeFor[json.Marshaler]()
	jsonUnmarshaler = reflect.TypeFor[json.Unmarshaler]()
	textMarshaler   = reflect.TypeFor[encoding.TextMarshaler]()
	textUnmarshaler = reflect.TypeFor[encoding.TextUnmarshaler]()
	numberType      = reflect.TypeFor[json.Number]()
	rawType         = reflect.TypeFor[json.RawMessage]()
)

func encodesItself(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(jsonMarshaler) || reflect.PointerTo(t).Implements(textMarshaler)
}

func decodesItself(t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(jsonUnmarshaler) || reflect.PointerTo(t).Implements(textUnmarshaler)
}

// hasMarshaler reports whether the type has a custom encoding, so that only a round trip can show
// whether a value survives being encoded.
func hasMarshaler(t reflect.Type) bool {
	if t.Kind() == reflect.Pointer && t.Name() != "" { // the methods of the target apply only in part; see destination
		t = t.Elem()
	}
	return t == numberType || encodesItself(t) || decodesItself(t)
}

func hasTextKeys(t reflect.Type) bool {
	_, scalar := scalarKind(t.Key())
	return !scalar || t.Key().Implements(textMarshaler) || reflect.PointerTo(t.Key()).Implements(textUnmarshaler)
}

func (c *compiler) compileMarshaler(n *node) {
	t, m := n.typ, new(marshaler)
	n.kind = kindMarshaler
	n.refs = 1
	n.marshaler = m
	if transparent(t, nil) {
		m.shape = c.compile(t, inMemory)
		n.refs, n.plain = m.shape.refs, m.shape.plain
	}
	m.decodes = decodesItself(t) && (t.Name() != "" || n.mode&pointedTo != 0 || encodesItself(t))
	m.byValue = t.Implements(jsonMarshaler) || (t.Implements(textMarshaler) && !reflect.PointerTo(t).Implements(jsonMarshaler))
	if !encodesItself(t) {
		m.regular = c.newNode(t, n.mode)
		c.compileKind(m.regular)
	}
	if t.Kind() == reflect.Struct {
		m.fields = make(map[string]bool)
		for _, f := range reflect.VisibleFields(t) {
			if tag := parseTag(f); !tag.private && !tag.skipped {
				m.fields[tag.name] = true
			}
		}
	}
	n.bypassed = c.bypassed(t, jsonMarshaler, textMarshaler)
}

// transparent reports whether all references in a value are reachable through exported fields, in
// which case the value is assumed to own its memory and may be copied. A recursive type is not
// transparent, because it may have cycles that only its marshaler knows how to avoid. The second
// argument lists the types that enclose t.
func transparent(t reflect.Type, outer []reflect.Type) bool {
	if plainData(t) {
		return true
	}
	if slices.Contains(outer, t) || isSync(t) {
		return false
	}
	outer = append(slices.Clip(outer), t)
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return transparent(t.Elem(), outer)
	case reflect.Map:
		return plainData(t.Key()) && transparent(t.Elem(), outer)
	case reflect.Struct:
		for f := range t.Fields() {
			if !plainData(f.Type) && (!f.IsExported() || parseTag(f).skipped || !transparent(f.Type, outer)) {
				return false
			}
		}
		return true
	default:
		return false
	}
}

// marshal appends the encoding of a value. A panic in the type's marshaler becomes an error,
// because values are also encoded outside of turns.
func (e *encoder) marshal(b []byte, n *node, p unsafe.Pointer) (out []byte, err error) {
	if n.mode == inMessage {
		return n.appendOpaqueMessage(b, p, true)
	}
	defer n.recoverFrom("written", &err)
	if n.typ != numberType && n.marshaler.regular != nil {
		return e.value(b, n.marshaler.regular, p)
	}
	var text []byte
	switch v := reflect.NewAt(n.typ, p).Interface().(type) {
	case json.Marshaler:
		text, err = v.MarshalJSON()
	case encoding.TextMarshaler:
		if text, err = v.MarshalText(); err == nil {
			return appendString(b, string(text))
		}
	default:
		if text, err = json.Marshal(v); err == nil && n.mode&quoted != 0 {
			return appendString(b, string(text))
		}
	}
	compact := bytes.NewBuffer(b)
	if err == nil {
		err = json.Compact(compact, text)
	}
	switch {
	case err != nil:
		return nil, n.cannotBe("written", err)
	case !utf8.Valid(text):
		return nil, notUTF8()
	case e.depth+len(text)/2 > maxDepth && e.depth+depthOf(text) > maxDepth:
		return nil, tooDeep()
	}
	return compact.Bytes(), nil
}

// unmarshal decodes into a zero value.
func (n *node) unmarshal(b []byte, p unsafe.Pointer) (err error) {
	if n.mode == inMessage {
		return n.decodeOpaqueMessage(b, p, proto.UnmarshalOptions{AllowPartial: true})
	}
	if n.typ == rawType && n.mode&quoted == 0 && json.Valid(b) {
		*(*json.RawMessage)(p) = bytes.Clone(bytes.TrimSpace(b))
		return nil
	}
	defer n.recoverFrom("read back", &err)
	r, err := newReader(b, readOptions{})
	if err != nil {
		return n.cannotBe("read back", err)
	}
	read := r.read
	if n.mode&quoted != 0 {
		read = r.readQuoted
	}
	if err := read(n.value(p), n.mode&pointedTo != 0); err != nil {
		return n.cannotBe("read back", err)
	}
	return nil
}

func (n *node) recoverFrom(done string, err *error) {
	if reason := recover(); reason != nil {
		*err = n.cannotBe(done, fmt.Errorf("panic: %v", reason))
	}
}

func (n *node) cannotBe(done string, err error) error {
	return &Error{What: fmt.Sprintf("a %v that cannot be %s (%.200v)", n.typ, done, err)}
}

// readBack decodes the encoding of a value, and checks that no bypassed field is lost.
func (n *node) readBack(encoded []byte, p unsafe.Pointer) (reflect.Value, error) {
	back := reflect.New(n.typ)
	if err := n.unmarshal(encoded, back.UnsafePointer()); err != nil {
		return back, err
	}
	return back, n.checkBypassed(n.value(p), back.Elem())
}

// roundTrip checks that a value's encoding decodes to the same value, and returns the decoded one. It returns no value
// for a json.RawMessage, which is its own encoding.
func (e *encoder) roundTrip(encoded []byte, n *node, p unsafe.Pointer) (reflect.Value, error) {
	if n.mode == inMessage {
		back := reflect.New(n.typ).UnsafePointer()
		n.marshaler.embedded.Allocate(back)
		return n.value(back), n.decodeOpaqueMessage(encoded, back, proto.UnmarshalOptions{RecursionLimit: max(1, maxDepth-e.depth)})
	}
	if n.typ == rawType { // marshal has validated it
		return reflect.Value{}, nil
	}
	back, err := n.readBack(encoded, p)
	if err != nil {
		return reflect.Value{}, err
	}
	if hasReplacement(encoded) && invalidTexts(back, make(visited)) < invalidTexts(n.value(p), make(visited)) {
		return reflect.Value{}, notUTF8()
	}
	again, err := e.marshal(nil, n, back.UnsafePointer())
	// A marshaler may write the same value in several ways. For example, it may list the elements
	// of a set in any order.
	if err != nil || bytes.Equal(encoded, again) || reflect.DeepEqual(reflect.NewAt(n.typ, p).Interface(), back.Interface()) {
		return back.Elem(), err
	}
	return reflect.Value{}, &Error{What: fmt.Sprintf("a %v that is written as %.100s and read back as %.100s", n.typ, encoded, again)}
}

// appendMarshaler appends the output of a type's own marshaler. If the output may have lost data,
// appendMarshaler verifies the value by decoding the output.
func (e *encoder) appendMarshaler(b []byte, n *node, p unsafe.Pointer) ([]byte, error) {
	start := len(b)
	b, err := e.marshal(b, n, p)
	switch {
	case err != nil:
	case hasReplacement(b[start:]):
		_, err = e.roundTrip(b[start:], n, p)
	case n.bypassed != nil:
		_, err = n.readBack(b[start:], p)
	}
	return b, err
}

// keyText returns the JSON member name for a map key.
func keyText(m *node, p unsafe.Pointer) (text string, err error) {
	key := m.key
	switch {
	case key.kind == kindString:
		return *(*string)(p), nil
	case m.textKeys && key.typ.Implements(textMarshaler):
		defer key.recoverFrom("written", &err)
		v, _ := reflect.TypeAssert[encoding.TextMarshaler](key.value(p))
		b, err := v.MarshalText()
		if err != nil {
			return "", key.cannotBe("written", err)
		}
		return string(b), nil
	case key.kind == kindInt || key.kind == kindUint:
		return string(appendInteger(nil, key, p)), nil
	default:
		return "", unsupported(m)
	}
}

// readKeyBack checks that a key with marshaling methods survives a round trip, and returns the decoded key.
func readKeyBack(m *node, p unsafe.Pointer) (_ reflect.Value, err error) {
	text, err := keyText(m, p)
	if err != nil {
		return reflect.Value{}, err
	}
	object, err := appendString([]byte("{"), text)
	if err != nil {
		return reflect.Value{}, err
	}
	defer m.key.recoverFrom("read back", &err)
	back, key := reflect.New(reflect.MapOf(m.key.typ, reflect.TypeFor[int]())), reflect.New(m.key.typ)
	r := reader{text: append(object, ":0}"...)}
	if err := r.entries(back.Elem()); err != nil {
		return reflect.Value{}, m.key.cannotBe("read back", err)
	}
	key.Elem().Set(back.Elem().MapKeys()[0])
	if err := m.checkBypassed(m.key.value(p), key.Elem()); err != nil {
		return reflect.Value{}, err
	}
	again, err := keyText(m, key.UnsafePointer())
	if err == nil && again != text {
		err = &Error{What: fmt.Sprintf("a key that is written as %.100q and read back as %.100q", text, again)}
	}
	return key.Elem(), err
}
