package client

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// TestWriteToALockSettlesWhatIsGone checks that such a write never settles an open wait, and always settles an abandoned
// write to its lock, also if the window has passed some waits.
func TestWriteToALockSettlesWhatIsGone(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(seeds.One(t), 0))
	var s session
	all := &s.waits
	open := make(map[uint64]bool)
	for range 3000 {
		n := all.take()
		open[n] = true
		if random.IntN(3) == 0 {
			continue
		}
		abandoned := random.IntN(2) == 0
		if abandoned {
			all.abandoned = append(all.abandoned, abandonedWrite{number: n})
		}
		all.settle(n)
		delete(open, n)
		for all.settled < all.last && random.IntN(2) == 0 { // as engine.passOldest does
			low := all.settled + 1
			all.settle(low)
			all.stragglers = append(all.stragglers, low)
		}
		for _, old := range slices.Sorted(maps.Keys(open)) {
			if random.IntN(3) == 0 {
				all.settle(old)
				delete(open, old)
			}
		}

		var listed []uint64
		if ahead := s.settledAhead(&command{method: invoke.LockRelease}, false); ahead != nil {
			listed, _ = ahead.Waits.Numbers()
		}
		settles := func(n uint64) bool {
			last := len(listed) - 1
			return n <= all.done() || (last >= 0 && n <= listed[last] && !slices.Contains(listed[:last], n))
		}
		if abandoned && !settles(n) {
			t.Fatalf("%d and %v do not settle the abandoned number %d", all.done(), listed, n)
		}
		for other := range open {
			if settles(other) {
				t.Fatalf("%d and %v settle the open number %d", all.done(), listed, other)
			}
		}
	}
}
