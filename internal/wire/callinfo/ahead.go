package callinfo

import (
	"iter"
	"math/bits"
)

// SettledAhead has the numbers that a client has settled out of order, in the two sequences of its session. Offset 0
// stands for the number after the one up to which the carrying operation settles that sequence.
type SettledAhead struct {
	NonBlocking, Waits Offsets
}

// Offsets is a set of small numbers. It has i if bit i%8 of byte i/8 is set.
type Offsets []byte

// With adds an offset to the set, and returns the set.
func (s Offsets) With(offset uint64) Offsets {
	for uint64(len(s)) <= offset/8 {
		s = append(s, 0)
	}
	s[offset/8] |= 1 << (offset % 8)
	return s
}

// Has reports whether the set has an offset.
func (s Offsets) Has(offset uint64) bool {
	return offset/8 < uint64(len(s)) && s[offset/8]&(1<<(offset%8)) != 0
}

// All yields the offsets in ascending order.
func (s Offsets) All() iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for i, b := range s {
			for ; b != 0; b &= b - 1 {
				if !yield(uint64(8*i + bits.TrailingZeros8(b))) {
					return
				}
			}
		}
	}
}
