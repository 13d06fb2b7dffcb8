package collection

import (
	"bytes"

	"github.com/quern-io/quern/internal/kind"
)

// vacancies holds, for each direction, a range of keys in which a seek has found only deleted
// entries. Later seeks jump over that range. Without the jump, a turn that repeatedly removes the
// first or the last entry of a table would take quadratic time.
type vacancies struct{ up, down vacancy }

// vacancy is a range of keys [lo, hi) in which a view has no entries. The bytes of lo and hi
// are never overwritten.
type vacancy struct{ lo, hi []byte }

func (r *vacancy) contains(key []byte) bool {
	return bytes.Compare(r.lo, key) <= 0 && bytes.Compare(key, r.hi) < 0
}

// skip moves the start of a seek to the far end of the vacancy that contains it, which does not
// change the seek's result. It returns the new arguments for the seek, and reports whether there
// was such a vacancy. vs may be nil.
func (vs *vacancies) skip(from []byte, to kind.Direction) (start []byte, direction kind.Direction, skipped bool) {
	switch {
	case vs == nil:
	case to != kind.Below && vs.up.contains(from):
		return vs.up.hi, kind.AtOrAbove, true
	case to == kind.Below && bytes.Compare(vs.down.lo, from) < 0 && bytes.Compare(from, vs.down.hi) <= 0:
		return vs.down.lo, kind.Below, true
	}
	return from, to, false
}

// note records the range between the start of a seek and its result as a vacancy. The argument
// extends is true if the seek started within the existing vacancy for its direction, which then
// grows.
func (vs *vacancies) note(from []byte, to kind.Direction, found entry, extends bool) {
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

// occupy shortens the vacancies that contain the key of a new entry. vs may be nil.
func (vs *vacancies) occupy(key []byte) {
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
