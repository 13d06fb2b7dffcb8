package plan

import (
	"bytes"
	"math"
	"reflect"
	"time"
	"unicode/utf8"
	"unsafe"
)

// Upper bounds on the encoded size of the parts of a value, in both JSON and the protobuf wire
// format.
const (
	delimiters  = 16 // the bytes around a field, an element or an entry: punctuation, or tags and lengths
	numberBytes = 28
	timeBytes   = 40
	uuidBytes   = 38
	// escapedByte is the maximum encoded size of one byte of a string. The worst case is \u0001,
	// escaped a second time because of the "string" option of a JSON tag.
	escapedByte = 7
)

// maxGrowth is the growth in encoded size, in bytes, at which a check gives up because the value
// is far too large. Pointers to shared data can make an encoding exponentially larger than the
// value's memory.
const maxGrowth = 1 << 30

func tooMuch() error { return &Error{What: "far too much data"} }

// Check validates the parts of the value at p that differ from the snapshot. Check returns an
// upper bound on the number of bytes by which the encoding has grown; the bound is 0 only if
// nothing has changed. Check returns an [*Error] if the value cannot be encoded or would not
// survive a round trip. It uses none of the snapshot's memory, which only Save frees, so it can be repeated without limit.
func (s *Snapshot) Check(p unsafe.Pointer) (growth int, err error) {
	c := checker{plan: s.plan, saved: s}
	err = c.value(s.plan.root, p, s.root, 0)
	c.release()
	return c.growth, err
}

// Check validates a whole value as [Snapshot.Check] does, and returns an upper bound on the size
// of its encoding.
func (p *Plan) Check(value unsafe.Pointer) (size int, err error) {
	c := checker{plan: p}
	err = c.value(p.root, value, nil, 0)
	c.release()
	return c.growth, err
}

// checker compares a value with a snapshot.
type checker struct {
	encoder

	saved  *Snapshot
	growth int
	// comparing is true if the caller only needs to know whether anything differs. New parts of
	// the value are then not validated.
	comparing bool
	// settles is true if the checker gives the parts that have changed the form that they have after decoding. If copies
	// is true too, it copies the blocks that are not the value's own. See settle.go.
	settles, copies bool
	copied          uintptr    // in bytes
	replaced        *originals // nil unless the plan has cleared fields
	// null is the address of the value that reload has settled last, if that value is encoded as null.
	null unsafe.Pointer
}

// value checks the value at p. The argument "old" is the value's shallow copy in the snapshot, or
// nil if the value is new. The blocks of the shallow copy start at the index ref.
func (c *checker) value(n *node, p, old unsafe.Pointer, ref int) error {
	if old != nil && n.plain && n.same(p, old) {
		return nil
	}
	if old == nil && c.comparing {
		c.growth++
		return nil
	}
	switch n.kind {
	case kindBool, kindInt, kindUint:
		c.growth += numberBytes
	case kindFloat:
		c.growth += numberBytes
		if n.mode&inJSON != 0 && !finite(loadFloat(p, n.size)) {
			return notFinite()
		}
	case kindBits:
		c.growth += numberBytes
		if n.base64 {
			c.growth += (*sliceHeader)(p).len
		}
	case kindUUID:
		c.growth += uuidBytes
	case kindString:
		if text := *(*string)(p); old == nil || text != *(*string)(old) {
			return c.text(text)
		}
	case kindTime:
		c.growth += timeBytes
		t := (*time.Time)(p)
		if c.settles {
			*t = portable(*t)
		}
		if !encodable(t) {
			return badTime()
		}
	case kindStruct:
		return c.fields(n, p, old, ref)
	case kindArray:
		if old == nil {
			c.growth += delimiters
			return c.elements(n.elem, p, n.length, block{})
		}
		return c.elements(n.elem, p, n.length, block{values: old, count: n.length, first: ref})
	case kindPointer, kindOneof, kindSlice, kindMap:
		return c.reference(n, p, old, ref)
	case kindMarshaler:
		return c.marshaler(n, p, old, ref)
	case kindProtoJSON:
		encoded, err := c.protoJSON(nil, n, p)
		c.growth += len(encoded) + delimiters
		return err
	case kindUnsupported:
		return unsupported(n)
	}
	return nil
}

func finite(f float64) bool { return !math.IsNaN(f) && !math.IsInf(f, 0) }

// encodable reports whether RFC 3339 can express a time.
func encodable(t *time.Time) bool {
	const day, year0, year10000 = 24 * 60 * 60, -62167219200, 253402300800
	_, offset := t.Zone()
	local := t.Unix() + int64(offset)
	return -day < offset && offset < day && year0 <= local && local < year10000
}

func (c *checker) text(s string) error {
	if len(s) > (maxGrowth-c.growth)/escapedByte { // the sum could overflow an int of 32 bits
		return tooMuch()
	}
	c.growth += escapedByte*len(s) + delimiters
	if !utf8.ValidString(s) {
		return notUTF8()
	}
	return nil
}

func (c *checker) fields(n *node, p, old unsafe.Pointer, ref int) (err error) {
	before, depth := c.growth, c.depth
	if !n.inline {
		c.depth++
		if c.depth > maxDepth {
			return tooDeep()
		}
	}
	for i := range n.fields {
		f := &n.fields[i]
		at, was := unsafe.Add(p, f.offset), old
		if old != nil {
			was = unsafe.Add(old, f.offset)
			if f.role == stored && f.node.plain && f.node.same(at, was) { // most fields are plain and unchanged
				continue
			}
		}
		growth := c.growth
		switch {
		case f.role == lost && !Empty(reflect.NewAt(f.typ, at).Elem()):
			return lostValue(f.name)
		case f.role != stored:
		case f.guarded && !c.comparing:
			err = c.guarded(f, at, was, ref+f.ref)
		default:
			err = c.value(f.node, at, was, ref+f.ref)
		}
		if err != nil {
			return within(f.name, err)
		}
		if f.lossy && c.growth != growth && c.settles {
			settleField(f, at)
		}
	}
	c.depth = depth
	if old == nil || c.growth != before {
		c.growth += n.overhead + delimiters
	}
	return nil
}

// guarded checks a field that is allowed to hold an invalid value for as long as the encoding
// omits the field. If the field's old value may have been omitted, and any part of the field has
// changed, the whole field must be validated.
func (c *checker) guarded(f *field, p, old unsafe.Pointer, ref int) error {
	if old != nil && f.shallow && !f.omit(old) && !f.omit(p) {
		return c.value(f.node, p, old, ref)
	}
	// A field that is not stored can also decide whether the struct around it is omitted.
	if old != nil && !c.differs(f.node, p, old, ref) && f.omit(p) == f.omit(old) {
		return c.unchanged(f.node, p, old, ref)
	}
	c.growth++
	if f.omit(p) {
		return nil
	}
	return c.value(f.node, p, nil, 0)
}

func (c *checker) differs(n *node, p, old unsafe.Pointer, ref int) bool {
	probe := *c
	probe.comparing = true
	probe.settles, probe.copies = false, false
	return probe.value(n, p, old, ref) != nil || probe.growth != c.growth
}

// unchanged handles a value that does not differ from the saved one. It may still consist of other memory.
func (c *checker) unchanged(n *node, p, old unsafe.Pointer, ref int) error {
	if !c.copies {
		return nil
	}
	return c.value(n, p, old, ref)
}

// reference checks a pointer, a oneof, a slice or a map. A value of any of these types is nil if
// and only if its first word is nil.
func (c *checker) reference(n *node, p, old unsafe.Pointer, ref int) (err error) {
	var was block
	before := c.growth
	switch {
	case old == nil || (target(old) == nil) != (target(p) == nil):
		c.growth += delimiters
	case n.kind == kindOneof && !sameVariant((*oneofHeader)(p), (*oneofHeader)(old)):
		c.growth += delimiters
	case target(p) != nil:
		was = c.saved.blocks[ref]
	}
	if target(p) == nil {
		return nil
	}
	outer := c.trail
	if err := c.trail.follow(referenceAt(n, p)); err != nil {
		return err
	}
	if c.growth > maxGrowth {
		return tooMuch()
	}
	if c.copies && !isOwn(n, p, old) {
		if err := c.copyBlock(n, p); err != nil {
			return err
		}
	}
	switch n.kind {
	case kindPointer:
		err = c.value(n.elem, target(p), was.values, was.first)
		if c.growth != before && c.settles && c.isNull(n.elem, target(p)) {
			n.value(p).SetZero()
		}
	case kindOneof:
		if wrapper := (*oneofHeader)(p).wrapper; wrapper != nil {
			err = c.value(c.plan.variant(n, p), wrapper, was.values, was.first)
		} else if c.settles {
			n.value(p).SetZero()
		}
	case kindSlice:
		h := (*sliceHeader)(p)
		if !n.base64 {
			err = c.elements(n.elem, h.data, h.len, was)
		} else if bits(h.data, uintptr(h.len)) != bits(was.values, uintptr(was.count)) {
			c.growth += 2*max(0, h.len-was.count) + delimiters // only the length decides the size
		}
	default:
		err = c.entries(n, p, was)
	}
	c.trail = outer
	return err
}

func sameVariant(a, b *oneofHeader) bool {
	return a.itab == b.itab && (a.wrapper == nil) == (b.wrapper == nil)
}

// elements checks the elements of a slice or an array. The method pairs each element with at most
// one element of the snapshot, and detects insertions and removals, so that elements that have
// only moved are not checked again.
func (c *checker) elements(n *node, p unsafe.Pointer, count int, was block) error {
	c.depth++
	if c.depth > maxDepth {
		return tooDeep()
	}
	a := alignment{elem: n, data: p, count: count, was: was}
	i, j := 0, 0 // the first new and the first old element that are not paired yet
	for i < count {
		if run := c.untouchedRun(&a, i, j); run > 0 {
			i += run
			j += run
			continue
		}
		shift := count - i
		if j < was.count {
			shift = a.shift(i, j)
		}
		if shift < 0 {
			c.growth += delimiters
			j -= shift
		}
		if shift <= 0 {
			if err := c.item(n, n.at(p, i), n.at(was.values, j), was.first+j*n.refs); err != nil {
				return err
			}
			i++
			j++
		}
		for ; shift > 0; shift-- {
			c.growth += delimiters
			if err := c.item(n, n.at(p, i), nil, 0); err != nil {
				return err
			}
			i++
		}
	}
	c.depth--
	if j < was.count {
		c.growth++
	}
	return nil
}

// item checks an element of a list, or a value of a map.
func (c *checker) item(n *node, p, old unsafe.Pointer, ref int) error {
	if n.mode == inMessage && c.settles {
		fill(n, p)
	}
	return c.value(n, p, old, ref)
}

// untouchedRun returns how many elements from i on are certainly unchanged.
func (c *checker) untouchedRun(a *alignment, i, j int) (run int) {
	n := a.elem
	if n.plain {
		return a.run(i, j)
	}
	most := min(a.count-i, a.was.count-j)
	for run < most && c.untouched(n, n.at(a.data, i+run), n.at(a.was.values, j+run), a.was.first+j+run) {
		run++
	}
	return run
}

func (c *checker) entries(n *node, p unsafe.Pointer, was block) error {
	c.depth++
	if c.depth > maxDepth {
		return tooDeep()
	}
	index, count, added := keyIndex{key: n.key, block: was}, 0, 0
	var now cursor
	var room unsafe.Pointer // for a value that may have to be settled, which is impossible within the map
	if c.settles && n.elem.kind > kindString {
		room = c.memory().allocate(n.elem, 1)
	}
	for now.iterator.Reset(n.value(p)); now.next(); count++ {
		j, old := index.find(now.key), unsafe.Pointer(nil)
		if j >= 0 {
			old = n.elem.at(was.values, j)
			if c.untouched(n.elem, now.value, old, was.first+j) {
				continue
			}
		} else {
			added++
		}
		if j < 0 && !c.comparing {
			if err := c.key(n, now.key); err != nil {
				return err
			}
		}
		value := now.value
		if room != nil {
			value = room
			n.elem.move(room, now.value)
		}
		if err := c.item(n.elem, value, old, was.first+j*n.elem.refs); err != nil {
			return err
		}
		if room != nil && !n.elem.same(room, now.value) {
			n.value(p).SetMapIndex(n.key.value(now.key), n.elem.value(room))
		}
	}
	c.depth--
	if added == 0 && count == was.count {
		return nil
	}
	c.growth++
	if !n.textKeys || n.key.kind == kindUUID || c.comparing {
		return nil
	}
	if c.settles {
		if err := c.settleKeys(n, p, &index); err != nil {
			return err
		}
	}
	if added == 0 {
		return nil
	}
	_, err := c.sort(n, c.memory().entries(n, p)) // detects keys that encode to the same text
	return err
}

// untouched reports whether an element of a slice or map is certainly unchanged. The method is a
// fast path for the most common elements: plain values and pointers to plain values.
func (c *checker) untouched(n *node, p, old unsafe.Pointer, ref int) bool {
	if n.plain {
		return n.same(p, old)
	}
	return n.kind == kindPointer && n.elem.plain && target(p) == target(old) && target(p) != nil &&
		n.elem.same(target(p), c.saved.blocks[ref].values)
}

func (c *checker) key(n *node, p unsafe.Pointer) error {
	c.growth += numberBytes + delimiters
	if !n.textKeys || n.key.kind == kindUUID {
		return c.value(n.key, p, nil, 0)
	}
	text, err := keyText(n, p)
	if err != nil {
		return err
	}
	c.growth += escapedByte * len(text)
	_, err = readKeyBack(n, p)
	return err
}

func (c *checker) marshaler(n *node, p, old unsafe.Pointer, ref int) error {
	var was []byte
	switch shape := n.marshaler.shape; {
	case old == nil:
	case shape != nil:
		if !c.differs(shape, p, old, ref) {
			return c.unchanged(shape, p, old, ref)
		}
	case c.saved.blocks[ref].count >= 0:
		was = c.saved.encoding(c.saved.blocks[ref])
	case n.value(p).IsZero():
		return nil
	}
	encoded, err := c.marshal(nil, n, p)
	if err != nil {
		return err
	}
	if was != nil && bytes.Equal(encoded, was) {
		if c.copies && !n.same(p, old) {
			return c.reload(encoded, n, p)
		}
		if anySet(n.bypassed, n.value(p)) { // the encoding does not show a change to these fields
			_, err = n.readBack(encoded, p)
		}
		return err
	}
	c.growth += len(encoded) + delimiters
	if c.comparing {
		return nil
	}
	return c.reload(encoded, n, p)
}
