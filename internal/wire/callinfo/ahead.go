package callinfo

import "encoding/binary"

// SettledAhead has the numbers that a client has settled out of order, in the two sequences of its session. In each list,
// all numbers up to the last one are settled, except for the others in the list. A list may be empty.
type SettledAhead struct {
	NonBlocking, Waits Steps
}

// The limits of a Steps. MaxSteps is twice the size of a session's window.
const (
	MaxSteps      = 2048
	MaxStepsBytes = 4 * MaxSteps
)

// Steps is a list of ascending positive numbers. Each is a varint of its difference from the number before it, or from 0.
// The list stays encoded, because a node keeps it for as long as the operation waits.
type Steps []byte

// StepsOf encodes ascending positive numbers.
func StepsOf(numbers ...uint64) Steps {
	s := make(Steps, 0, len(numbers)+binary.MaxVarintLen64)
	var last uint64
	for _, n := range numbers {
		s = binary.AppendUvarint(s, n-last)
		last = n
	}
	return s
}

// Numbers reverses StepsOf. It returns false if the list is malformed or has more than MaxSteps numbers.
func (s Steps) Numbers() (numbers []uint64, ok bool) {
	numbers = make([]uint64, 0, min(len(s), MaxSteps))
	for last := uint64(0); len(s) > 0; {
		step, size := binary.Uvarint(s)
		if size <= 0 || last+step <= last || len(numbers) == MaxSteps {
			return nil, false
		}
		last += step
		numbers, s = append(numbers, last), s[size:]
	}
	return numbers, true
}
