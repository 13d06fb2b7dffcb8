package collection

import (
	"bytes"

	"github.com/quern-io/quern/internal/kind"
)

// emptyRanges holds, for each direction, a range of keys in which a seek has found only deleted
// entries. Later seeks jump over that range. Without the jump, a turn that repeatedly removes the
// first or the last entry of a table would take quadratic time.
type emptyRanges struct{ up, down emptyRange }

// emptyRange is a range of keys [lo, hi) in which a view has no entries. The bytes of lo and hi
// are never overwritten.
type emptyRange struct{ lo, hi []byte }

func (r *emptyRange) contains(key []byte) bool {
	return bytes.Compare(r.lo, key) <= 0 && bytes.Compare(key, r.hi) < 0
}

// skip moves the start of a seek to the far end of the empty range that contains it, which does not
// change the seek's result. It returns the new arguments for the seek, and reports whether there
// was such an empty range. vs may be nil.
func (vs *emptyRanges) skip(from []byte, to kind.Direction) (start []byte, direction kind.Direction, skipped bool) {
	switch {
	case vs == nil:
	case to != kind.Below && vs.up.contains(from):
		return vs.up.hi, kind.AtOrAbove, true
	case to == kind.Below && bytes.Compare(vs.down.lo, from) < 0 && bytes.Compare(from, vs.down.hi) <= 0:
		return vs.down.lo, kind.Below, true
	}
	return from, to, false
}

// note records the range between the start of a seek and its result as an empty range. The argument
// extends is true if the seek started within the existing empty range for its direction, which then
// grows.
func (vs *emptyRanges) note(from []byte, to kind.Direction, found entry, extends bool) {
	if to == kind.Below {
		if !extends {
			vs.down.hi = bytes.Clone(from)
		}
		vs.down.lo = nil
		if found.exists {
			vs.down.lo = successor(found.key)
		}
		return
	}
	switch {
	case extends:
	case to == kind.Above:
		vs.up.lo = successor(from)
	default:
		vs.up.lo = bytes.Clone(from)
	}
	vs.up.hi = kind.KeyEnd
	if found.exists {
		vs.up.hi = bytes.Clone(found.key)
	}
}

// occupy shortens the empty ranges that contain the key of a new entry. vs may be nil.
func (vs *emptyRanges) occupy(key []byte) {
	if vs == nil {
		return
	}
	if vs.up.contains(key) {
		vs.up.hi = bytes.Clone(key)
	}
	if vs.down.contains(key) {
		vs.down.lo = successor(key)
	}
}
