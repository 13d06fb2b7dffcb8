package codec

import (
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// The wire types that Fields can read.
const (
	Varint = protowire.VarintType
	Bytes  = protowire.BytesType
)

// Fields reads an encoded message whose fields are in the order that the caller expects. It never
// gets past a field that is malformed or unexpected, so the caller only has to check Done at the end.
type Fields struct {
	b  []byte
	at int
}

// FieldsOf returns a reader for the fields in b.
func FieldsOf(b []byte) Fields { return Fields{b: b} }

// At reports whether the next field has the given number and type. It finds no number above 15.
func (f *Fields) At(number protowire.Number, typ protowire.Type) bool {
	return number < 16 && uint(f.at) < uint(len(f.b)) && f.b[f.at] == byte(number)<<3|byte(typ)
}

// Varint consumes the field that At has found.
func (f *Fields) Varint() uint64 {
	if i := uint(f.at + 1); i < uint(len(f.b)) && f.b[i] < 0x80 {
		f.at += 2
		return uint64(f.b[i])
	}
	v, size := binary.Uvarint(f.b[f.at+1:])
	if size > 0 {
		f.at += 1 + size
	}
	return v
}

// Bytes consumes the field that At has found. The result aliases the message, and is nil only if the
// field is malformed.
func (f *Fields) Bytes() []byte {
	b, i := f.b, uint(f.at+1)
	if i < uint(len(b)) && b[i] < 0x80 {
		if end := i + 1 + uint(b[i]); end <= uint(len(b)) {
			f.at = int(end)
			return b[i+1 : end]
		}
	}
	data, size := protowire.ConsumeBytes(b[i:])
	if size > 0 {
		f.at += 1 + size
	}
	return data
}

// Skip consumes the given encoded fields if they come next, and reports whether they do.
func (f *Fields) Skip(fields string) bool {
	end := f.at + len(fields)
	if end > len(f.b) || string(f.b[f.at:end]) != fields {
		return false
	}
	f.at = end
	return true
}

// Rest returns the fields that have not been consumed.
func (f *Fields) Rest() []byte { return f.b[f.at:] }

// Done reports whether all fields have been consumed.
func (f *Fields) Done() bool { return f.at == len(f.b) }

// SetLength replaces the placeholder byte at the given index with the length of everything after
// that byte.
func SetLength(b []byte, start int) []byte {
	size := len(b) - start - 1
	if size < 0x80 {
		b[start] = byte(size)
		return b
	}
	var length [binary.MaxVarintLen64]byte
	return slices.Replace(b, start, start+1, binary.AppendUvarint(length[:0], uint64(size))...)
}
