package plan

import (
	"reflect"
	"sync"
	"time"
	"unsafe"
	"uuid"
)

// Plan describes the values of one type. A Plan is safe for concurrent use. The methods of a Plan
// take pointers to values of the described type.
type Plan struct {
	root   *node
	losses []string
	flat   *Flat
	// unstored is the result of HasUnstored.
	unstored bool
	// marshals is the result of CallsMarshalers.
	marshals bool
	// clears is true if a value can contain an unstored field with references, and timeKeys if it can contain a map whose keys
	// are times. Both include the insides of types with marshalers.
	clears, timeKeys bool
	// keeps is true if a value can contain maps or slices with the role kept.
	keeps bool
	// scratch pools empty snapshots, whose memory is used for sorting map entries.
	scratch sync.Pool
	// variants maps the wrapper types of oneofs to their nodes. A wrapper type is compiled when it
	// first appears in a value. Compiling the wrapper types earlier is impossible, because only
	// the message's descriptor lists them, and descriptors are not available while their package
	// is being initialized.
	variants sync.Map

	mu       sync.Mutex
	compiler compiler // guarded by mu
}

var plans sync.Map // maps reflect.Type to *Plan

// Of returns the plan of a Go type, or of the struct type of a protobuf message.
func Of(t reflect.Type) *Plan {
	cached, ok := plans.Load(t)
	if !ok {
		cached, _ = plans.LoadOrStore(t, newPlan(t))
	}
	p, _ := cached.(*Plan)
	return p
}

func newPlan(t reflect.Type) *Plan {
	p := &Plan{compiler: compiler{nodes: make(map[use]*node)}}
	p.keeps = holdsCollection.finds(t) && !holdsCleared.finds(t)
	p.compiler.keeps = p.keeps
	m := inJSON | pointedTo
	if isMessage(t) {
		m = inMessage
	}
	p.root = p.compiler.complete(t, m)
	p.losses, p.flat = p.compiler.losses, flatten(p.root)
	p.unstored, p.marshals = p.compiler.unstored, p.compiler.marshals
	p.clears, p.timeKeys = holdsReferrer.finds(t), holdsTimeKeys.finds(t)
	return p
}

// Losses describes the fields that encoding/json omits even though they are not tagged json:"-".
func (p *Plan) Losses() []string { return p.losses }

// HasUnstored reports whether a value can contain a field that is tagged json:"-", and has no cacheTag.
func (p *Plan) HasUnstored() bool { return p.unstored }

// CallsMarshalers reports whether encoding a value as JSON can call a marshaler of the program.
func (p *Plan) CallsMarshalers() bool { return p.marshals }

// Plain reports whether a shallow copy of a value is also a deep copy.
func (p *Plan) Plain() bool { return p.root.plain }

// Move makes a shallow copy of a value.
func (p *Plan) Move(to, from unsafe.Pointer) { p.root.move(to, from) }

// At returns the address of an element in an array of values.
func (p *Plan) At(array unsafe.Pointer, i int) unsafe.Pointer { return p.root.at(array, i) }

// A kind determines how a node treats its values.
type kind uint8

const (
	kindBool kind = iota
	kindInt
	kindUint
	kindFloat
	kindBits // other data that an assignment copies
	kindUUID
	kindString
	kindTime
	kindStruct
	kindArray
	kindPointer
	kindSlice
	kindMap
	kindOneof
	kindMarshaler
	kindProtoJSON // a pointer to a protobuf message in JSON
	kindUnsupported
)

// mode is the context in which a type is used. It decides how the type is encoded.
type mode uint8

const (
	inJSON    mode = 1 << iota
	inMessage      // in a protobuf message
	inMemory       // only copied and compared; all fields are included, and methods are ignored
	quoted         // with inJSON: the field has the option "string"
	pointedTo      // with inJSON: the value is the target of a pointer
)

// node describes a type in one context. A node does not change after it has been compiled.
type node struct {
	layout

	kind kind
	mode mode
	id   int // the index of the node's slab in a snapshot
	// refs is the number of blocks that the memory of one value refers to directly.
	refs int
	// plain is true if a shallow copy is also a deep copy, and equal bits imply equal values.
	plain bool

	elem, key *node
	length    int // the length of an array

	fields   []field     // a struct's fields, in the order of their declaration
	sorted   []field     // the fields in the order of their JSON names; nil if one of them is inline
	members  []member    // a struct's JSON members, including those of embedded structs
	declared []Field     // the fields of the members, in the same order
	wire     []wireField // the fields of a message or of a oneof's wrapper, in the order of their encoding
	inline   bool        // an embedded struct whose members belong to the outer struct
	// overhead is the maximum encoded size of a struct's names and delimiters.
	overhead int
	// fresh is true if a struct has fields with the role cleared or lost; see the package comment.
	fresh bool

	base64    bool // a slice of bytes
	textKeys  bool // a map whose keys have marshaling methods
	marshaler *marshaler
	// bypassed holds the fields of a marshaler, or of a map's keys, that a promoted method cannot see.
	bypassed []Path
}

// A role determines how a field is treated. The package comment describes the roles.
type role uint8

const (
	stored role = iota
	kept
	cleared
	lost
)

// field is a field of a struct.
type field struct {
	node   *node // nil if the field's role is cleared or lost
	typ    reflect.Type
	name   string // the Go name
	offset uintptr
	ref    int // the index of the field's first block, relative to the struct's first block
	role   role
	// label is the quoted member name followed by a colon. The label is empty for an inline
	// struct.
	label string
	// omit reports whether the encoding omits the value. The function is nil if the field is never
	// omitted.
	omit func(unsafe.Pointer) bool
	// guarded is true if the field is allowed to hold an unencodable value for as long as the
	// encoding omits the field.
	guarded bool
	// shallow is true if omit follows no reference, and so gives the right answer for a shallow copy.
	shallow bool
	// In a message, an implicit field is decoded as nil if it is empty, and a present one as empty if it is nil.
	implicit, present bool
	// lossy is true if the encoding may not tell a value from the one that it is decoded as; see settleField.
	lossy bool
	// collection is true if the field is unstored, and has maps or slices; see isCollection.
	collection bool
}

// use identifies a node by its type and its mode.
type use struct {
	typ  reflect.Type
	mode mode
}

// compiler builds the nodes of one plan.
type compiler struct {
	nodes map[use]*node
	count int
	// compiler.later holds deferred functions that compile the targets of references. For a
	// recursive type, these functions must not run until the struct that holds the reference is
	// complete.
	later  []func()
	losses []string
	// unstored is set once a field with the tag json:"-" and without a cacheTag has been compiled.
	unstored bool
	// marshals is set once a type or a map's key with a marshaler of the program has been compiled.
	marshals bool
	// keeps gives the role kept to the unstored maps and slices, which are otherwise cleared.
	keeps bool
	// bareMessages makes protobuf messages in JSON count as ordinary structs, as they do for encoding/json.
	bareMessages bool
}

// complete returns the node of a type, after compiling all the nodes that this node refers to.
func (c *compiler) complete(t reflect.Type, m mode) *node {
	n := c.compile(t, m)
	for i := 0; i < len(c.later); i++ {
		c.later[i]()
	}
	c.later = nil
	return n
}

func (c *compiler) newNode(t reflect.Type, m mode) *node {
	c.count++
	return &node{layout: layoutOf(t), mode: m, id: c.count - 1}
}

var (
	timeType = reflect.TypeFor[time.Time]()
	uuidType = reflect.TypeFor[uuid.UUID]()
)

func (c *compiler) compile(t reflect.Type, m mode) *node {
	if n := c.nodes[use{t, m}]; n != nil {
		return n
	}
	n := c.newNode(t, m)
	c.nodes[use{t, m}] = n
	switch {
	case t == timeType:
		n.kind, n.plain = kindTime, true
	case t == uuidType:
		n.kind, n.plain = kindUUID, true
	case m&inJSON != 0 && IsMessagePointer(t) && !c.bareMessages:
		n.kind = kindProtoJSON
	case m&inJSON != 0 && hasMarshaler(t):
		c.marshals = c.marshals || t != rawType
		c.compileMarshaler(n)
	case m == inMessage && isMessage(t):
		c.compileMessage(n)
	default:
		c.compileKind(n)
	}
	return n
}

// compileKind fills in a node from the structure of its type, and ignores the type's methods.
func (c *compiler) compileKind(n *node) {
	t, within := n.typ, n.mode&^(quoted|pointedTo)
	if k, ok := scalarKind(t); ok {
		n.kind, n.plain = k, true
		return
	}
	switch t.Kind() {
	case reflect.Struct:
		if n.mode&inJSON != 0 {
			c.compileObject(n)
		} else {
			c.compileFields(n)
		}
	case reflect.Array:
		n.kind = kindArray
		n.length = t.Len()
		n.elem = c.compile(t.Elem(), within)
		n.refs, n.plain = n.length*n.elem.refs, n.elem.plain
	case reflect.Pointer:
		if n.mode&inJSON != 0 {
			within = n.mode | pointedTo
		}
		c.compileReference(n, kindPointer, within)
	case reflect.Slice:
		n.base64 = t.Elem().Kind() == reflect.Uint8 && !EncodesItself(t.Elem())
		c.compileReference(n, kindSlice, within)
	case reflect.Map:
		n.textKeys = n.mode&inJSON != 0 && hasTextKeys(t)
		if n.textKeys {
			c.marshals = c.marshals || (t.Key() != uuidType && t.Key() != timeType)
			n.bypassed = c.bypassed(pointee(t.Key()), textAppender, textMarshaler)
		}
		c.later = append(c.later, func() { n.key = c.compile(t.Key(), inMemory) })
		c.compileReference(n, kindMap, within)
	case reflect.Interface:
		n.kind = kindUnsupported
		if n.mode == inMessage {
			n.kind, n.refs = kindOneof, 1
		}
	case reflect.Complex64, reflect.Complex128:
		n.kind, n.plain = kindBits, true
	default:
		n.kind = kindUnsupported
	}
}

func (c *compiler) compileReference(n *node, k kind, elem mode) {
	n.kind, n.refs = k, 1
	c.later = append(c.later, func() { n.elem = c.compile(n.typ.Elem(), elem) })
}

// compileFields fills in the node of a struct whose mode is inMemory or inMessage.
func (c *compiler) compileFields(n *node) {
	n.kind, n.plain = kindStruct, true
	for f := range n.typ.Fields() {
		switch {
		case n.mode == inMemory:
			n.add(f, field{node: c.compile(f.Type, n.mode)})
		case f.IsExported():
			n.add(f, c.compileMessageField(f, n.typ))
		case f.Name == unknownFields:
			n.add(f, field{node: c.unknownBytes()})
		}
	}
}

// add appends a field to a struct.
func (n *node) add(of reflect.StructField, f field) {
	f.typ = of.Type
	f.name = of.Name
	f.offset = of.Offset
	f.ref = n.refs
	f.lossy = f.isLossy()
	f.collection = isCollection(of)
	if f.node == nil {
		n.plain, n.fresh = false, true
	} else {
		n.refs += f.node.refs
		n.plain = n.plain && f.node.plain
	}
	n.overhead += len(f.label) + delimiters
	n.fields = append(n.fields, f)
}

func scalarKind(t reflect.Type) (kind, bool) {
	switch k := t.Kind(); {
	case k == reflect.Bool:
		return kindBool, true
	case reflect.Int <= k && k <= reflect.Int64:
		return kindInt, true
	case reflect.Uint <= k && k <= reflect.Uintptr:
		return kindUint, true
	case k == reflect.Float32 || k == reflect.Float64:
		return kindFloat, true
	default:
		return kindString, k == reflect.String
	}
}

func isSync(t reflect.Type) bool { return t.PkgPath() == "sync" || t.PkgPath() == "sync/atomic" }

// plainData reports whether an assignment copies a value of the type completely. Locks and
// atomic values must not be copied at all.
func plainData(t reflect.Type) bool {
	if t == timeType {
		return true
	}
	if isSync(t) {
		return false
	}
	switch t.Kind() {
	case reflect.Array:
		return plainData(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			if !plainData(f.Type) {
				return false
			}
		}
		return true
	case reflect.Complex64, reflect.Complex128:
		return true
	default:
		_, scalar := scalarKind(t)
		return scalar
	}
}
