package replay

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"sync"

	"github.com/cespare/xxhash/v2"
)

// A Digest sums up the history of a run. It is safe for concurrent use.
type Digest struct {
	mu   sync.Mutex
	hash *xxhash.Digest
}

// NewDigest returns the digest of an empty history.
func NewDigest() *Digest { return &Digest{hash: xxhash.New()} }

// Add adds an event. With the overlay, it also adds a number that depends on all earlier switches between
// goroutines, their times, and all random choices.
func (d *Digest) Add(event []byte) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var order [8]byte
	binary.LittleEndian.PutUint64(order[:], rand.Uint64())
	_, _ = d.hash.Write(order[:])
	_, _ = d.hash.Write(event)
}

// Write adds a record of a log. It leaves out everything from a stack on, because a stack has addresses.
func (d *Digest) Write(record []byte) (int, error) {
	text, _, _ := bytes.Cut(record, []byte("goroutine "))
	d.Add(text)
	return len(record), nil
}

// String returns the digest of the history so far.
func (d *Digest) String() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return fmt.Sprintf("%016x", d.hash.Sum64())
}
