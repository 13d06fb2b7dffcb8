package kind

import (
	"encoding/binary"
	"math"
)

// A stored request or reply whose type has a version above 1 starts with a tag, which is the byte 0 and
// the version as a uvarint. Neither JSON nor a protobuf message starts with that byte, so an earlier
// release rejects such a value instead of misreading it.

// AppendVersion appends the tag of a version. Version 1 has no tag.
func AppendVersion(b []byte, version uint32) []byte {
	if version <= 1 {
		return b
	}
	return binary.AppendUvarint(append(b, 0), uint64(version))
}

// CutVersion splits a stored request or reply into its version and its value. A malformed tag is left
// for the value's decoder to reject.
func CutVersion(b []byte) (version uint32, value []byte) {
	if len(b) > 0 && b[0] == 0 {
		if v, n := binary.Uvarint(b[1:]); n > 0 && v > 1 && v <= math.MaxUint32 {
			return uint32(v), b[1+n:]
		}
	}
	return 1, b
}

// HasVersion reports whether a stored request or reply has a tag.
func HasVersion(b []byte) bool { return len(b) > 0 && b[0] == 0 }
