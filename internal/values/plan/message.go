package plan

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"unsafe"

	"google.golang.org/protobuf/proto"
)

// The private fields that protoc-gen-go gives every message.
const (
	messageState  = "state"
	sizeCache     = "sizeCache"
	unknownFields = "unknownFields"
)

var protoMessage = reflect.TypeFor[proto.Message]()

func isMessage(t reflect.Type) bool { return reflect.PointerTo(t).Implements(protoMessage) }

// compileMessage fills in the node of a message's struct.
func (c *compiler) compileMessage(n *node) {
	if !transparentMessage(n.typ) {
		n.kind = kindMarshaler
		n.refs = 1
		n.marshaler = &marshaler{embedded: EmbeddedMessage(n.typ)}
		outer := n.typ
		for _, step := range n.marshaler.embedded {
			for f := range outer.Fields() {
				c.noteUnstored(f)
			}
			outer = pointee(step.Type)
		}
		return
	}
	c.compileFields(n)
	n.wire = wireFields(n)
	// Skip the remaining private fields, which package proto writes even when a message is only
	// read.
	n.listWords(func(word uintptr) bool {
		return slices.ContainsFunc(n.fields, func(f field) bool { return f.offset < word+wordSize && word < f.offset+f.typ.Size() })
	})
}

// compileMessageField compiles an exported field of a message, or of a oneof's wrapper.
func (c *compiler) compileMessageField(f reflect.StructField, of reflect.Type) field {
	isList := f.Type.Kind() == reflect.Slice || f.Type.Kind() == reflect.Map
	hasPresence := slices.Contains(strings.Split(f.Tag.Get("protobuf"), ","), "oneof")
	return field{node: c.compile(f.Type, inMessage), implicit: isList && !hasPresence, present: hasPresence && !isMessage(of)}
}

// transparentMessage reports whether a message consists only of its exported fields and its
// unknown bytes, and is valid whenever its strings are valid UTF-8.
func transparentMessage(t reflect.Type) bool {
	if t.Kind() != reflect.Struct {
		return false
	}
	generated := false
	for f := range t.Fields() {
		switch {
		case f.Name == unknownFields:
			generated = true
		case f.Name == messageState, f.Name == sizeCache:
		case !f.IsExported():
			return false
		case f.Tag.Get("protobuf_oneof") == "" && !isProto3(f):
			return false
		}
	}
	return generated
}

func isProto3(f reflect.StructField) bool {
	return slices.Contains(strings.Split(f.Tag.Get("protobuf"), ","), "proto3")
}

// unknownBytes returns the node of a message's unknown fields. Package proto only appends to the
// unknown bytes or replaces them, and never modifies them in place, so they are treated like a
// string.
func (c *compiler) unknownBytes() *node {
	n := c.newNode(reflect.TypeFor[[]byte](), inMessage)
	n.kind = kindBits
	n.plain = true
	n.base64 = true
	return n
}

// oneofHeader is the memory layout of a oneof, which is an interface that holds a pointer to a
// wrapper struct.
type oneofHeader struct{ itab, wrapper unsafe.Pointer }

// variant returns the node of the wrapper struct that a oneof holds. The oneof must be set.
func (p *Plan) variant(n *node, at unsafe.Pointer) *node {
	t := n.value(at).Elem().Type().Elem()
	cached, ok := p.variants.Load(t)
	if !ok {
		p.mu.Lock()
		compiled := p.compiler.complete(t, inMessage)
		if cached = compiled; compiled.wire == nil { // if compiled.wire is not nil, another goroutine has set the field and may be reading it
			compiled.wire = wireFields(compiled)
		}
		p.mu.Unlock()
		p.variants.Store(t, cached)
	}
	wrapper, _ := cached.(*node)
	return wrapper
}

func (n *node) message(p unsafe.Pointer) proto.Message {
	m, _ := reflect.TypeAssert[proto.Message](reflect.NewAt(n.typ, p))
	return m
}

// appendOpaqueMessage encodes a message that is not transparent. If the argument partial is true,
// the message may lack required fields.
func (n *node) appendOpaqueMessage(b []byte, p unsafe.Pointer, partial bool) ([]byte, error) {
	if err := checkNesting(trail{}, n.message(p).ProtoReflect()); err != nil {
		return nil, err
	}
	b, err := proto.MarshalOptions{Deterministic: true, AllowPartial: partial}.MarshalAppend(b, n.message(p))
	return b, n.messageError(err)
}

func (n *node) decodeOpaqueMessage(b []byte, p unsafe.Pointer, options proto.UnmarshalOptions) error {
	return n.messageError(options.Unmarshal(b, n.message(p)))
}

func (n *node) messageError(err error) error {
	if err == nil {
		return nil
	}
	return &Error{What: fmt.Sprintf("an invalid %v (%v)", n.typ, err)}
}
