package plan

import (
	"unicode/utf8"
	"unsafe"
)

// Flat describes a type that consists only of stored numbers, booleans and strings. Copying a
// value of such a type has the same result as encoding and decoding the value. Unlike the methods
// of [Plan], the methods of Flat that read a value do not make the value escape to the heap.
type Flat struct {
	root            *node
	strings         []uintptr // offsets of the strings
	floats, doubles []uintptr // offsets of the floating-point numbers; only for JSON, because protobuf can encode every number
	overhead        int       // maximum encoded size without the strings
	alwaysValid     bool      // the lists above are empty
}

// Flat returns the flat description of the type, or nil if the type is not flat.
func (p *Plan) Flat() *Flat { return p.flat }

func flatten(root *node) *Flat {
	if f := (&Flat{root: root}); f.add(root, 0) {
		f.alwaysValid = len(f.strings)+len(f.floats)+len(f.doubles) == 0
		return f
	}
	return nil
}

func (f *Flat) add(n *node, offset uintptr) bool {
	f.overhead += numberBytes + n.overhead
	switch n.kind {
	case kindBool, kindInt, kindUint:
	case kindBits: // the unknown fields of a message
		return n.base64
	case kindString:
		f.strings = append(f.strings, offset)
	case kindFloat:
		if n.mode&inJSON != 0 && n.size == 4 {
			f.floats = append(f.floats, offset)
		} else if n.mode&inJSON != 0 {
			f.doubles = append(f.doubles, offset)
		}
	case kindStruct:
		for i := range n.fields {
			if field := &n.fields[i]; field.role != stored || field.guarded || !f.add(field.node, offset+field.offset) {
				return false
			}
		}
	default:
		return false
	}
	return true
}

// Copy copies a value from the second pointer to the first.
func (f *Flat) Copy(to, from unsafe.Pointer) { f.root.move(to, from) }

// HasText reports whether the type has strings.
func (f *Flat) HasText() bool { return len(f.strings) > 0 }

// Size returns the total length of the strings of a value.
func (f *Flat) Size(p unsafe.Pointer) (size int) {
	for _, offset := range f.strings {
		size += len(*(*string)(unsafe.Add(p, offset)))
	}
	return size
}

// Bound returns an upper bound on the size of a value's encoding.
func (f *Flat) Bound(p unsafe.Pointer) int { return f.overhead + escapedByte*f.Size(p) }

// validText is utf8.ValidString, but is several times faster for short ASCII strings.
func validText(s string) bool {
	for i := range len(s) {
		if s[i] >= utf8.RuneSelf || len(s) > 16 {
			return utf8.ValidString(s)
		}
	}
	return true
}

// Check returns an [*Error] if a value cannot be encoded.
func (f *Flat) Check(p unsafe.Pointer) error {
	if f.alwaysValid {
		return nil
	}
	return f.check(p)
}

func (f *Flat) check(p unsafe.Pointer) error {
	for _, offset := range f.strings {
		if !validText(*(*string)(unsafe.Add(p, offset))) {
			return notUTF8()
		}
	}
	for _, offset := range f.floats {
		if !finite(float64(*(*float32)(unsafe.Add(p, offset)))) {
			return notFinite()
		}
	}
	for _, offset := range f.doubles {
		if !finite(*(*float64)(unsafe.Add(p, offset))) {
			return notFinite()
		}
	}
	return nil
}
