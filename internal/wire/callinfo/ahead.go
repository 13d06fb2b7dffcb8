package callinfo

// SettledAhead has the numbers that a client has settled out of order, in the two sequences of its session. In each list,
// all numbers up to the last one are settled, except for the others in the list. A list may be empty.
type SettledAhead struct {
	NonBlocking, Waits Steps
}

// Steps is a list of ascending positive numbers. Each element is the difference between a number and the one before it, or 0.
type Steps []uint64

// StepsOf converts ascending positive numbers in place.
func StepsOf(numbers []uint64) Steps {
	for i := len(numbers) - 1; i > 0; i-- {
		numbers[i] -= numbers[i-1]
	}
	return numbers
}

// Numbers reverses StepsOf, into a new slice. It returns false if the numbers do not ascend.
func (s Steps) Numbers() (numbers []uint64, ok bool) {
	numbers = make([]uint64, len(s))
	var last uint64
	for i, step := range s {
		if last+step <= last {
			return nil, false
		}
		last += step
		numbers[i] = last
	}
	return numbers, true
}
