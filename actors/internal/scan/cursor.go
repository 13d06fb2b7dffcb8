package scan

import (
	"encoding/base64"
	"encoding/binary"
	"hash/crc32"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/failure"
)

// A cursor is a fingerprint of its store, a fingerprint of its query, a position, and a checksum, in the
// URL-safe form of base64. Followers store their cursors, so the encoding must not change.

// cursors encodes and decodes the cursors of one query.
type cursors struct{ store, query uint32 }

const cursorOverhead = 3 * 4

func fingerprint(parts ...string) uint32 {
	b := make([]byte, 0, 32*len(parts))
	for _, part := range parts {
		b = append(binary.AppendUvarint(b, uint64(len(part))), part...)
	}
	return uint32(xxhash.Sum64(b))
}

func (c cursors) encode(position []byte) string {
	b := make([]byte, 0, 3*(cursorOverhead+len(position))) // also has room for the text
	b = binary.BigEndian.AppendUint32(b, c.store)
	b = binary.BigEndian.AppendUint32(b, c.query)
	b = append(b, position...)
	b = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	return string(base64.RawURLEncoding.AppendEncode(b[len(b):], b))
}

var (
	errMalformedCursor = failure.New(failure.InvalidCursor, "the cursor is malformed; pass a cursor exactly as it was returned, or an empty one to start at the beginning")
	errOtherQuery      = failure.New(failure.InvalidCursor, "the cursor belongs to another kind, index, direction, tag or set of conditions; pass an empty cursor to start at the beginning")
)

// decode returns the position in a cursor, and the fingerprint of its store.
func (c cursors) decode(cursor string) (position []byte, store uint32, err error) {
	b, err := base64.RawURLEncoding.DecodeString(cursor)
	if err != nil || len(b) < cursorOverhead {
		return nil, 0, errMalformedCursor
	}
	b, sum := b[:len(b)-4], b[len(b)-4:]
	switch {
	case binary.BigEndian.Uint32(sum) != crc32.ChecksumIEEE(b):
		return nil, 0, errMalformedCursor
	case binary.BigEndian.Uint32(b[4:]) != c.query:
		return nil, 0, errOtherQuery
	default:
		return b[8:], binary.BigEndian.Uint32(b), nil
	}
}
