package states

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// watchedTail returns a function that writes random keys to shard 0 of a new tail. The given
// callback runs whenever the tail's index compares two keys.
func watchedTail(t *testing.T, compared func(s *shardTail)) (tail *Tail, write func(keys int)) {
	t.Helper()
	tail = NewTail(1)
	s := &tail.shards[0]
	s.added = []uint64{}
	s.order.keys = btreemap.New[uint64, struct{}](orderDegree, func(a, b uint64) int {
		compared(s)
		return s.order.compare(a, b)
	})
	random := rand.New(rand.NewPCG(1, 2))
	return tail, func(keys int) {
		b := &storage.Batch{Epoch: 1}
		for range keys {
			b.Records = append(b.Records, storage.Record{Key: fmt.Appendf(nil, "%016x", random.Uint64())})
		}
		content := payload.AppendBatch(nil, b)
		if _, err := tail.Apply([]payload.Row{{Epoch: 1}}, content, tail.Adopt(content)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestShortScansBetweenWritesAreLogarithmic(t *testing.T) {
	t.Parallel()
	comparisons := 0
	tail, write := watchedTail(t, func(*shardTail) { comparisons++ })
	write(20_000)
	tail.first(nil, Range{}, 1, noLimit)
	for _, r := range []Range{{From: []byte("8")}, {To: []byte("8"), Backward: true}, {Backward: true}} {
		comparisons = 0
		write(1)
		if got := tail.first(nil, r, 10, noLimit); len(got) != 10 || comparisons > 100 {
			t.Errorf("%+v: %d records for %d comparisons, want 10 for at most 100", r, len(got), comparisons)
		}
	}
}

func TestScanDoesNotBlockWriterWhileItSorts(t *testing.T) {
	t.Parallel()
	blocking := 0
	tail, write := watchedTail(t, func(s *shardTail) {
		if s.mu.TryLock() {
			s.mu.Unlock()
		} else {
			blocking++
		}
	})
	write(5000)
	if got := tail.first(nil, Range{}, 10, noLimit); len(got) != 10 || blocking > 100 {
		t.Errorf("%d records for %d comparisons under the writer's lock, want 10 for at most 100", len(got), blocking)
	}
}
