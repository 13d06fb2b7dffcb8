//go:build system

package e2e

import (
	"errors"
	"strconv"
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// TestPutsOverTheNetwork checks that each put in a batch gets its own result and version, and that
// a rejected put does not affect the others.
func TestPutsOverTheNetwork(t *testing.T) {
	t.Parallel()
	const keys = 3000 // several in each shard
	to := remote(t, 2)
	before := make([]uint64, keys)
	for round := range 3 {
		b := handles.NewBatch(to)
		large := b.MapPut("large", make([]byte, grains.MaxValueBytes+1))
		answers := make([]handles.MapAnswer, keys)
		for i := range keys {
			answers[i] = b.MapPut("k"+strconv.Itoa(i), []byte(strconv.Itoa(round*i)))
		}
		if err := b.Do(t.Context()); !errors.Is(err, failure.Limit) {
			t.Errorf("the batch ended with %v", err)
		}
		if _, err := large.Version(); !errors.Is(err, failure.Limit) {
			t.Errorf("a value that is too large: %v", err)
		}
		for i, a := range answers {
			v, err := a.Version()
			if err != nil || v <= before[i] {
				t.Fatalf("round %d, key %d: version %d after %d, %v", round, i, v, before[i], err)
			}
			before[i] = v
		}
	}
	for i := range keys {
		v, err := handles.NewMapEntry(to, "k"+strconv.Itoa(i)).Get(t.Context())
		if err != nil || string(v.Value) != strconv.Itoa(2*i) || v.Version != before[i] {
			t.Fatalf("key %d: %q, version %d of %d, %v", i, v.Value, v.Version, before[i], err)
		}
	}
}
