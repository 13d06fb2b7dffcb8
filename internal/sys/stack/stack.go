// Package stack grows the stack of a goroutine before it is needed.
//
// The runtime doubles a stack that is too small, and adjusts each of its frames. For a new goroutine that
// makes one call, this can take a third of the CPU time. It takes much less while there are few frames.
package stack

// Reserve makes room on the stack for frames of the size of Room, which should be an array of bytes.
// It costs only a function call if there is room already.
func Reserve[Room any]() { reserve[Room](nil) }

// reserve has a frame with a Room, which it does not clear.
//
//go:noinline
func reserve[Room any](never func(Room)) {
	if never != nil {
		var room Room
		never(room)
	}
}
