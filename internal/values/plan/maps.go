package plan

import (
	"reflect"
	"unsafe"
)

// cursor iterates over a map and yields the addresses of the map's keys and values, which must not
// be modified. Package reflect returns copies, and making the copies costs more than the iteration
// itself. So the cursor reads the addresses from the Go runtime's map iterator, as a range loop
// does. The cursor finds the iterator's two fields by name, and falls back to copies if a Go
// release no longer has those fields.
type cursor struct {
	iterator   reflect.MapIter
	key, value unsafe.Pointer
}

var keyOffset, valueOffset, hasAddresses = findAddresses()

func findAddresses() (key, value uintptr, ok bool) {
	inner, ok := reflect.TypeFor[reflect.MapIter]().FieldByName("hiter")
	if !ok || inner.Type.Kind() != reflect.Struct {
		return 0, 0, false
	}
	k, _ := inner.Type.FieldByName("key")
	v, _ := inner.Type.FieldByName("elem")
	address := reflect.TypeFor[unsafe.Pointer]()
	return inner.Offset + k.Offset, inner.Offset + v.Offset, k.Type == address && v.Type == address
}

func (c *cursor) next() bool {
	if !c.iterator.Next() {
		return false
	}
	if hasAddresses {
		at := unsafe.Pointer(&c.iterator)
		c.key, c.value = target(unsafe.Add(at, keyOffset)), target(unsafe.Add(at, valueOffset))
	} else {
		c.key, c.value = addressOfCopy(c.iterator.Key()), addressOfCopy(c.iterator.Value())
	}
	return true
}

func addressOfCopy(v reflect.Value) unsafe.Pointer {
	p := reflect.New(v.Type())
	p.Elem().Set(v)
	return p.UnsafePointer()
}

// entries returns a shallow copy of the entries of the map at p.
func (s *Snapshot) entries(n *node, p unsafe.Pointer) (b block) {
	m := n.value(p)
	b.count = m.Len()
	if b.count == 0 {
		return b
	}
	b.keys, b.values = s.allocate(n.key, b.count), s.allocate(n.elem, b.count)
	var c cursor
	c.iterator.Reset(m)
	for i := 0; i < b.count && c.next(); i++ {
		n.key.move(n.key.at(b.keys, i), c.key)
		n.elem.move(n.elem.at(b.values, i), c.value)
	}
	return b
}

// keyIndex finds keys in the block of a map.
type keyIndex struct {
	key   *node
	block block
	// next is the position after the last match. A Go map consists of tables of bounded size. Each iteration
	// starts at a random table, and within each table at a random entry, but otherwise keeps the order. So the
	// next key is usually at this position, and otherwise near it, on either side.
	next int
	// probes counts the keys that searches have compared. If there are too many, table replaces the searches.
	probes int
	table  map[string]int
}

// identity returns a string that is equal for two copies of the same key.
func (x *keyIndex) identity(p unsafe.Pointer) string {
	if x.key.kind == kindString {
		return *(*string)(p)
	}
	return bits(p, x.key.size)
}

// find returns the position of the key at p, or -1.
func (x *keyIndex) find(p unsafe.Pointer) int {
	const probesPerKey = 16 // an unchanged map needs about four
	at := x.next
	switch {
	case at < x.block.count && x.key.same(p, x.key.at(x.block.keys, at)):
	case x.probes > probesPerKey*x.block.count:
		at = x.lookUp(x.identity(p))
	default:
		at = x.search(x.identity(p))
	}
	if at >= 0 {
		x.next = at + 1
	}
	return at
}

// search looks for a key on both sides of the last match in turn, and wraps around at the ends.
func (x *keyIndex) search(id string) int {
	count := x.block.count
	for tried := range count {
		at := x.next + tried/2
		if tried%2 == 1 {
			at = x.next - 1 - tried/2
		}
		if at < 0 {
			at += count
		} else if at >= count {
			at -= count
		}
		x.probes++
		if x.identity(x.key.at(x.block.keys, at)) == id {
			return at
		}
	}
	return -1
}

func (x *keyIndex) lookUp(id string) int {
	if x.table == nil {
		x.table = make(map[string]int, x.block.count)
		for i := range x.block.count {
			x.table[x.identity(x.key.at(x.block.keys, i))] = i + 1
		}
	}
	return x.table[id] - 1
}
