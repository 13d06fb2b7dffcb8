package paging

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/failure"
)

// A cursor is a fingerprint of its store, a fingerprint of its query, a position, and a checksum, in the
// URL-safe form of base64. Followers store their cursors, so the encoding must not change.

// Cursors encodes and decodes the cursors of one query.
type Cursors struct{ Store, Query uint32 }

const cursorOverhead = 3 * 4

// Fingerprint returns the fingerprint of a store, a query or its conditions.
func Fingerprint(parts ...string) uint32 {
	b := make([]byte, 0, 32*len(parts))
	for _, part := range parts {
		b = append(binary.AppendUvarint(b, uint64(len(part))), part...)
	}
	return uint32(xxhash.Sum64(b))
}

// Encode returns the cursor for a position.
func (c Cursors) Encode(position []byte) string { return string(c.append(nil, position)) }

// AppendStamped appends the cursor for a position with a stamp to text.
func (c Cursors) AppendStamped(text, position []byte, s Stamp) []byte {
	return c.append(text, s.append(make([]byte, 0, 128), position))
}

// append appends the cursor for a position to text.
func (c Cursors) append(text, position []byte) []byte {
	size := cursorOverhead + len(position)
	encoded := base64.RawURLEncoding.EncodedLen(size)
	text = slices.Grow(text, encoded+size)
	b := text[len(text)+encoded : len(text)+encoded] // borrows the room after the cursor
	b = binary.BigEndian.AppendUint32(b, c.Store)
	b = binary.BigEndian.AppendUint32(b, c.Query)
	b = append(b, position...)
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	return base64.RawURLEncoding.AppendEncode(text, b)
}

// The errors for a cursor that does not fit its query.
var (
	ErrMalformedCursor = failure.New(failure.InvalidCursor, "the cursor is malformed; pass a cursor exactly as it was returned, or an empty one to start at the beginning")
	ErrOtherQuery      = failure.New(failure.InvalidCursor, "the cursor belongs to another kind, index, direction, tag or set of conditions; pass an empty cursor to start at the beginning")
)

// Decode returns the position in a cursor, and the fingerprint of its store.
func (c Cursors) Decode(cursor string) (position []byte, store uint32, err error) {
	b, err := base64.RawURLEncoding.DecodeString(cursor)
	if err != nil || len(b) < cursorOverhead {
		return nil, 0, ErrMalformedCursor
	}
	b, sum := b[:len(b)-4], b[len(b)-4:]
	switch {
	case binary.BigEndian.Uint32(sum) != crc32.ChecksumIEEE(b):
		return nil, 0, ErrMalformedCursor
	case binary.BigEndian.Uint32(b[4:]) != c.Query:
		return nil, 0, ErrOtherQuery
	default:
		return b[8:], binary.BigEndian.Uint32(b), nil
	}
}

// A Stamp ties the position in a cursor to the conditions of its query. A stamped position
// sorts directly after the plain one in the query's direction:
//
//	forward:  the position,           00 00, the fingerprint, FF
//	backward: the position minus one, FF FF, the fingerprint, FF
//
// A plain position ends with a grain's key, and UTF-8 has no byte FF. Only the same key with zero bytes
// appended can lie between the two.
type Stamp struct {
	Conditions uint32
	Backward   bool
}

const stampBytes = 2 + 4 + 1

// append appends a position with the stamp.
func (s Stamp) append(b, position []byte) []byte {
	b = append(b, position...)
	switch last := len(b) - 1; {
	case !s.Backward:
		b = append(b, 0, 0)
	case b[last] == 0:
		return b
	default:
		b[last]--
		b = append(b, 0xFF, 0xFF)
	}
	return append(binary.BigEndian.AppendUint32(b, s.Conditions), 0xFF)
}

// Remove makes a position plain, in place. It returns false if the position has another stamp.
func (s Stamp) Remove(position []byte) (plain []byte, fits bool) {
	end := len(position) - stampBytes
	if end < 1 || position[len(position)-1] != 0xFF {
		return position, true
	}
	if s.Backward {
		position[end-1]++
	}
	return position[:end], binary.BigEndian.Uint32(position[end+2:]) == s.Conditions
}
