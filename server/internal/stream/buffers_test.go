package stream

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// TestBuffersThatGrowKeepTheirContents lets several buffers grow in turn, through all sizes.
func TestBuffersThatGrowKeepTheirContents(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	var buffers [3][]byte
	for range 300 {
		i, more := random.IntN(len(buffers)), random.IntN(1<<random.IntN(22))
		old := buffers[i]
		b := grow(old, more)
		if size := len(old) + more; len(b) != len(old) || cap(b) < size || (cap(b) != cap(old) && cap(b) > 2*size+16) {
			t.Fatalf("a buffer of %d bytes has %d of %d after growing by %d", len(old), len(b), cap(b), more)
		}
		buffers[i] = append(b, bytes.Repeat([]byte{byte(i + 1)}, more)...)
		if random.IntN(8) == 0 {
			share(buffers[i])
			buffers[i] = nil
		}
		for i, b := range buffers {
			if bytes.Count(b, []byte{byte(i + 1)}) != len(b) {
				t.Fatalf("buffer %d has the bytes of another", i)
			}
		}
	}
}
