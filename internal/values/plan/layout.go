package plan

import (
	"reflect"
	"unsafe"
)

const (
	wordSize = unsafe.Sizeof(uintptr(0))
	// manyWords is the size in words above which package reflect copies faster than a loop does.
	manyWords = 32
)

// layout describes the memory layout of a type, for copying and comparing values shallowly.
type layout struct {
	typ  reflect.Type
	size uintptr
	// pointerType is the first word of an interface that holds a pointer to the type.
	pointerType unsafe.Pointer
	// pointers holds the offsets of the words that contain pointers, and scalars holds the offsets
	// of the other words. The two lists are separate because the garbage collector must see every
	// pointer write. Both lists are nil unless the field wordwise is true.
	pointers, scalars []uintptr
	// wordwise is true if values are copied and compared word by word. The field is false for
	// large values, and for values that have no pointers and are not word-aligned.
	wordwise, large bool
}

func layoutOf(t reflect.Type) layout {
	pointer := reflect.Zero(reflect.PointerTo(t)).Interface()
	l := layout{typ: t, size: t.Size(), pointerType: (*anyHeader)(unsafe.Pointer(&pointer)).typ}
	if l.size > manyWords*wordSize {
		l.large = true
		return l
	}
	l.listWords(func(uintptr) bool { return true })
	return l
}

// listWords fills in l.pointers and l.scalars with the offsets for which the given function
// returns true.
func (l *layout) listWords(wanted func(offset uintptr) bool) {
	holdsPointer := make([]bool, l.size/wordSize)
	l.pointers = nil
	l.scalars = nil
	l.large = false
	l.wordwise = uintptr(l.typ.Align()) >= wordSize
	if !l.wordwise {
		return
	}
	markPointers(l.typ, 0, holdsPointer)
	for i, pointer := range holdsPointer {
		switch offset := uintptr(i) * wordSize; {
		case !wanted(offset):
		case pointer:
			l.pointers = append(l.pointers, offset)
		default:
			l.scalars = append(l.scalars, offset)
		}
	}
}

// markPointers marks the words that hold pointers.
func markPointers(t reflect.Type, offset uintptr, words []bool) {
	switch t.Kind() {
	case reflect.Struct:
		for f := range t.Fields() {
			markPointers(f.Type, offset+f.Offset, words)
		}
	case reflect.Array:
		for at := uintptr(0); at < t.Size(); at += t.Elem().Size() {
			markPointers(t.Elem(), offset+at, words)
		}
	case reflect.Interface:
		words[offset/wordSize], words[offset/wordSize+1] = true, true
	case reflect.String, reflect.Slice, reflect.Pointer, reflect.Map, reflect.Chan, reflect.Func, reflect.UnsafePointer:
		words[offset/wordSize] = true
	default:
	}
}

// value returns the addressable value at p. It is faster than reflect.NewAt, which looks up the pointer's type each time.
func (l *layout) value(p unsafe.Pointer) reflect.Value {
	pointer := anyHeader{l.pointerType, p}
	return reflect.ValueOf(*(*any)(unsafe.Pointer(&pointer))).Elem()
}

// at returns the address of an element of an array that starts at p.
func (l *layout) at(p unsafe.Pointer, i int) unsafe.Pointer { return unsafe.Add(p, uintptr(i)*l.size) }

// move copies one value.
func (l *layout) move(to, from unsafe.Pointer) {
	switch {
	case l.wordwise:
		for _, offset := range l.pointers {
			*(*unsafe.Pointer)(unsafe.Add(to, offset)) = *(*unsafe.Pointer)(unsafe.Add(from, offset))
		}
		for _, offset := range l.scalars {
			*(*uintptr)(unsafe.Add(to, offset)) = *(*uintptr)(unsafe.Add(from, offset))
		}
	case l.large:
		l.value(to).Set(l.value(from))
	default:
		copy(unsafe.Slice((*byte)(to), l.size), unsafe.Slice((*byte)(from), l.size))
	}
}

// moveAll copies n consecutive values.
func (l *layout) moveAll(to, from unsafe.Pointer, n int) {
	switch {
	case l.pointers == nil && !l.large:
		size := uintptr(n) * l.size
		copy(unsafe.Slice((*byte)(to), size), unsafe.Slice((*byte)(from), size))
	case n > 1 && uintptr(n)*l.size > manyWords*wordSize:
		reflect.Copy(reflect.SliceAt(l.typ, to, n), reflect.SliceAt(l.typ, from, n))
	default:
		for i := range n {
			l.move(l.at(to, i), l.at(from, i))
		}
	}
}

// same reports whether two values have identical bits. Equal strings at different addresses have
// different bits, so a result of false only means that the values need a deeper comparison.
func (l *layout) same(a, b unsafe.Pointer) bool {
	if !l.wordwise {
		return bits(a, l.size) == bits(b, l.size)
	}
	var differ uintptr
	for _, offset := range l.pointers {
		differ |= *(*uintptr)(unsafe.Add(a, offset)) ^ *(*uintptr)(unsafe.Add(b, offset))
	}
	for _, offset := range l.scalars {
		differ |= *(*uintptr)(unsafe.Add(a, offset)) ^ *(*uintptr)(unsafe.Add(b, offset))
	}
	return differ == 0
}

// sameAll is like layout.same, but compares n consecutive values.
func (l *layout) sameAll(a, b unsafe.Pointer, n int) bool {
	if n == 1 {
		return l.same(a, b)
	}
	return bits(a, uintptr(n)*l.size) == bits(b, uintptr(n)*l.size)
}

// bits returns a range of memory as a string, so that two ranges can be compared.
func bits(p unsafe.Pointer, size uintptr) string { return unsafe.String((*byte)(p), size) }

// sliceHeader is the memory layout of a slice.
type sliceHeader struct {
	data     unsafe.Pointer
	len, cap int
}

// anyHeader is the memory layout of an empty interface that holds a pointer.
type anyHeader struct{ typ, pointer unsafe.Pointer }

// target returns the address that a pointer or a map holds.
func target(p unsafe.Pointer) unsafe.Pointer { return *(*unsafe.Pointer)(p) }

func loadInt(p unsafe.Pointer, size uintptr) int64 {
	switch size {
	case 8:
		return *(*int64)(p)
	case 4:
		return int64(*(*int32)(p))
	case 2:
		return int64(*(*int16)(p))
	default:
		return int64(*(*int8)(p))
	}
}

func loadUint(p unsafe.Pointer, size uintptr) uint64 {
	switch size {
	case 8:
		return *(*uint64)(p)
	case 4:
		return uint64(*(*uint32)(p))
	case 2:
		return uint64(*(*uint16)(p))
	default:
		return uint64(*(*uint8)(p))
	}
}

// storeUint stores the low bits of a number.
func storeUint(p unsafe.Pointer, size uintptr, v uint64) {
	switch size {
	case 8:
		*(*uint64)(p) = v
	case 4:
		*(*uint32)(p) = uint32(v)
	case 2:
		*(*uint16)(p) = uint16(v)
	default:
		*(*uint8)(p) = uint8(v)
	}
}

func loadFloat(p unsafe.Pointer, size uintptr) float64 {
	if size == 4 {
		return float64(*(*float32)(p))
	}
	return *(*float64)(p)
}
