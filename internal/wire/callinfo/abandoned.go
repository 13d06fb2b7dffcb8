package callinfo

// Abandoned lists operations that a client has given up, by their numbers in the two sequences of its session.
// None of them may be applied after the operation that carries the list.
type Abandoned struct {
	NonBlocking, Waits []uint64
}
