package grains

import (
	"fmt"
	"reflect"
	"strings"
	"unicode/utf8"
	"unsafe"

	"github.com/quern-io/quern/internal/kind"
)

// keyForm lists the fields of a table's keys, in the order in which they are compared. Package
// internal/kind defines their encoding. The methods of keyForm take pointers to keys.
type keyForm []keyField

// keyField is a string or an integer within a key.
type keyField struct {
	offset uintptr
	bits   int // the width of an integer; 0 for a string
	signed bool
}

// newKeyForm returns the description of a key type. It also records that type, and any problems with
// it, in the table c.
func newKeyForm(c *collection, key reflect.Type) keyForm {
	var (
		form  keyForm
		types []string
		add   func(t reflect.Type, name string, offset uintptr)
	)
	add = func(t reflect.Type, name string, offset uintptr) {
		switch k := t.Kind(); {
		case k == reflect.String:
			form, types = append(form, keyField{offset: offset}), append(types, kind.KeyString)
		case reflect.Int <= k && k <= reflect.Int64:
			form, types = append(form, keyField{offset, t.Bits(), true}), append(types, kind.KeyInt)
		case reflect.Uint <= k && k <= reflect.Uint64:
			form, types = append(form, keyField{offset, t.Bits(), false}), append(types, kind.KeyUint)
		case k == reflect.Struct && t.NumField() > 0 && !hasPrivateFields(t):
			for f := range t.Fields() {
				add(f.Type, name+"."+f.Name, offset+f.Offset)
			}
		default:
			c.problems = append(c.problems, fmt.Sprintf("%s has the unsupported type %v; use a string, an integer, or a struct whose fields are exported and have such types", name, t))
		}
	}
	add(key, "key", 0)
	c.KeyType = kind.KeyType(strings.Join(types, ","))
	return form
}

// hasPrivateFields reports whether a struct has unexported fields, which its package is free to
// reorder.
func hasPrivateFields(t reflect.Type) bool {
	for f := range t.Fields() {
		if !f.IsExported() && !f.Anonymous {
			return true
		}
	}
	return false
}

// append appends the encoding of a key.
func (form keyForm) append(b []byte, key unsafe.Pointer) []byte {
	for i, f := range form {
		at := unsafe.Add(key, f.offset)
		switch {
		case f.bits == 0:
			b = kind.AppendKeyString(b, *(*string)(at), i == len(form)-1)
		case f.signed:
			b = kind.AppendKeyInt(b, int64(f.extend(f.load(at))))
		default:
			b = kind.AppendKeyUint(b, f.load(at))
		}
	}
	return b
}

// valid reports whether all strings of a key are valid UTF-8.
func (form keyForm) valid(key unsafe.Pointer) bool {
	for _, f := range form {
		if f.bits == 0 && !utf8.ValidString(*(*string)(unsafe.Add(key, f.offset))) {
			return false
		}
	}
	return true
}

// decode decodes b into a key.
func (form keyForm) decode(b []byte, key unsafe.Pointer) error {
	for i, f := range form {
		at := unsafe.Add(key, f.offset)
		var (
			n  uint64
			ok bool
		)
		switch {
		case f.bits == 0:
			*(*string)(at), b, ok = kind.CutKeyString(b, i == len(form)-1)
		case f.signed:
			var signed int64
			signed, b, ok = kind.CutKeyInt(b)
			n = uint64(signed)
		default:
			n, b, ok = kind.CutKeyUint(b)
		}
		switch {
		case !ok:
			return kind.ErrEntryKey
		case f.bits == 0:
		case f.extend(n) != n:
			return fmt.Errorf("field %d of the key does not fit into %d bits", i+1, f.bits)
		default:
			f.store(at, n)
		}
	}
	if len(b) > 0 {
		return kind.ErrEntryKey
	}
	return nil
}

// extend returns the 64-bit value of the integer in the low bits of n.
func (f keyField) extend(n uint64) uint64 {
	unused := 64 - f.bits
	if f.signed {
		return uint64(int64(n) << unused >> unused)
	}
	return n << unused >> unused
}

func (f keyField) load(at unsafe.Pointer) uint64 {
	switch f.bits {
	case 8:
		return uint64(*(*uint8)(at))
	case 16:
		return uint64(*(*uint16)(at))
	case 32:
		return uint64(*(*uint32)(at))
	default:
		return *(*uint64)(at)
	}
}

func (f keyField) store(at unsafe.Pointer, n uint64) {
	switch f.bits {
	case 8:
		*(*uint8)(at) = uint8(n)
	case 16:
		*(*uint16)(at) = uint16(n)
	case 32:
		*(*uint32)(at) = uint32(n)
	default:
		*(*uint64)(at) = n
	}
}
