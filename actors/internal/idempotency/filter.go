package idempotency

import (
	"unsafe"

	"github.com/cespare/xxhash/v2"
)

// Filter is an approximate set of idempotency keys. It can have false positives, but no false
// negatives. It consists of layers, each of which is a split block Bloom filter (Putze, Sanders
// and Singler, "Cache-, Hash- and Space-Efficient Bloom Filters", 2007). When the last layer is
// full, a larger one is added, so the number of keys need not be known in advance.
//
// Each full layer has a false positive rate of about 0.04%. A filter that has reached maxBytes
// keeps filling its last layer, so its false positive rate keeps rising.
type Filter struct {
	layers   [][]block
	blocks   int // in all layers
	room     int // how many more keys fit in the last layer
	maxBytes int
}

// LayersOffset is the offset of the slice that a lookup reads first; see package prefetch.
const LayersOffset = unsafe.Offsetof(Filter{}.layers)

// block is one block of a layer. Each key in the block sets one bit in each half of each of the
// block's words.
type block [4]uint64

const (
	blockBytes   = 32
	keysPerBlock = 12
	// A filter grows by a factor of four until it has smallFilter blocks, which keeps the number
	// of layers small. After that it grows by a factor of two, which wastes less memory.
	smallFilter = 2048
)

// NewFilter returns an empty filter whose first layer has room for the expected number of keys.
func NewFilter(expected, maxBytes int) *Filter {
	f := &Filter{maxBytes: max(maxBytes, blockBytes)}
	f.grow(1 + expected/keysPerBlock)
	return f
}

// grow adds a layer of n blocks, or fewer if maxBytes requires it. It does nothing if the new
// layer would be smaller than the previous one, because a small layer would soon fill up and
// report every key as present.
func (f *Filter) grow(n int) {
	n = min(n, f.maxBytes/blockBytes-f.blocks)
	if last := len(f.layers) - 1; last >= 0 && n < len(f.layers[last]) {
		return
	}
	f.layers = append(f.layers, make([]block, n))
	f.blocks += n
	f.room = n * keysPerBlock
}

// Bytes returns the size of the filter, which may be nil.
func (f *Filter) Bytes() int {
	if f == nil {
		return 0
	}
	return f.blocks * blockBytes
}

// Add adds a key.
func (f *Filter) Add(key string) {
	hash := xxhash.Sum64String(key)
	switch {
	case f.room > 0:
	case f.blocks < smallFilter:
		f.grow(3 * f.blocks)
	default:
		f.grow(f.blocks)
	}
	f.room--
	b, mask := blockOf(f.layers[len(f.layers)-1], hash), maskOf(hash)
	for i := range b {
		b[i] |= mask[i]
	}
}

// MayContain returns false only if the key was never added.
func (f *Filter) MayContain(key string) bool {
	hash := xxhash.Sum64String(key)
	mask := maskOf(hash)
	for _, layer := range f.layers {
		if b := blockOf(layer, hash); mask[0]&^b[0]|mask[1]&^b[1]|mask[2]&^b[2]|mask[3]&^b[3] == 0 {
			return true
		}
	}
	return false
}

// blockOf uses the upper half of the hash to select a block.
func blockOf(layer []block, hash uint64) *block {
	return &layer[(hash>>32)*uint64(len(layer))>>32]
}

// maskOf uses the lower 40 bits of the hash to select one bit in each half of each word.
func maskOf(hash uint64) (mask block) {
	for i := range mask {
		mask[i] = 1<<(hash&31) | 1<<(32|hash>>5&31)
		hash >>= 10
	}
	return mask
}
