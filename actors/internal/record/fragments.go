package record

import (
	"encoding/binary"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind/fragment"
)

// TableFragment holds the fragments of large states; see package fragment.
const TableFragment = 'f'

// AppendFragmentKey appends the key of a fragment.
func AppendFragmentKey(b []byte, id, number uint64) []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(append(b, TableFragment), id), number)
}

// FragmentNumber returns the number in the key of a fragment.
func FragmentNumber(key []byte) uint64 { return binary.BigEndian.Uint64(key[len(key)-8:]) }

// HasFragments reports whether the record of a state is only a head. Only locks are split.
func HasFragments(kind string, state []byte) bool {
	if kind != handles.KindLock {
		return false
	}
	_, _, marked := fragment.CutMark(state)
	return marked
}
