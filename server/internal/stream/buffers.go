package stream

import (
	"math/bits"
	"slices"
	"sync"
)

// A stream keeps only small buffers, because a node can have many idle streams. A stream that sends many pages at once would then
// allocate their memory several times over for each frame. Streams therefore take larger buffers from a shared pool. The capacities
// are powers of two, so a buffer that has had to grow is more than half full.

// minShared is the capacity of the smallest buffers in sharedBuffers.
const minShared = 4 << 10

// sharedBuffers has a *[]byte for each spare buffer. Each pool has twice the capacity of the previous one, up to 512 KiB.
var sharedBuffers [8]sync.Pool

// poolFor returns the index in sharedBuffers of the smallest buffers that hold a positive number of bytes. It may be too high.
func poolFor(size int) int { return bits.Len(uint(size-1) / minShared) }

// grow is like slices.Grow. Nothing else may refer to the memory of b.
func grow(b []byte, more int) []byte {
	size := len(b) + more
	if size <= cap(b) {
		return b
	}
	pool := poolFor(size)
	if size <= minShared/2 || pool >= len(sharedBuffers) {
		return slices.Grow(b, more)
	}
	larger, ok := sharedBuffers[pool].Get().(*[]byte)
	if !ok {
		larger = new(make([]byte, 0, minShared<<pool))
	}
	grown := append(*larger, b...)
	share(b)
	return grown
}

// share offers a buffer to all streams. Nothing else may refer to its memory.
func share(b []byte) {
	if pool := poolFor(max(cap(b), 1)); pool < len(sharedBuffers) && cap(b) == minShared<<pool {
		sharedBuffers[pool].Put(new(b[:0]))
	}
}
