package callinfo

import "encoding/binary"

// SettledAhead has the numbers that a client has settled out of order, in the two sequences of its session. In each list,
// all numbers up to the last one are settled, except for the others in the list. A list may be empty.
type SettledAhead struct {
	NonBlocking, Waits List
}

// The limits of a List. maxListed is twice the size of a session's window.
const (
	maxListed    = 2048
	MaxListBytes = 4 * maxListed
)

// List is a list of ascending positive numbers. Each is a varint of its difference from the number before it, or from 0.
// The list stays encoded, because a node keeps it for as long as the operation waits.
type List []byte

// ListOf encodes ascending positive numbers.
func ListOf(numbers ...uint64) List {
	s := make(List, 0, len(numbers)+binary.MaxVarintLen64)
	var last uint64
	for _, n := range numbers {
		s = binary.AppendUvarint(s, n-last)
		last = n
	}
	return s
}

// Numbers reverses ListOf. It returns false if the list is malformed or has more than maxListed numbers.
func (s List) Numbers() (numbers []uint64, ok bool) {
	numbers = make([]uint64, 0, min(len(s), maxListed))
	for last := uint64(0); len(s) > 0; {
		difference, size := binary.Uvarint(s)
		if size <= 0 || last+difference <= last || len(numbers) == maxListed {
			return nil, false
		}
		last += difference
		numbers, s = append(numbers, last), s[size:]
	}
	return numbers, true
}
