package query

import (
	"math/rand/v2"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

func TestSievePassesTheKeysOfItsRangesInAnyOrder(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 20) {
		random := rand.New(rand.NewPCG(seed, 0))
		var s sieve
		var inside [256]bool
		for at := random.IntN(9); at < 240; at += random.IntN(9) {
			end := at + 1 + random.IntN(4)
			s.ranges = append(s.ranges, storage.KeyRange{From: []byte{byte(at)}, To: []byte{byte(end)}})
			for ; at < end; at++ {
				inside[at] = true
			}
		}
		var key byte
		for range 2000 {
			key += byte(random.IntN(1 << random.IntN(9)))
			if got := s.passes([]byte{key}); got != inside[key] {
				t.Fatalf("passes(%d) = %t with the ranges %v", key, got, s.ranges)
			}
		}
	}
}
