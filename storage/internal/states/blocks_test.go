package states

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

func TestScanDecodesNoLargeNeighbor(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		const large = 100 << 10
		s.apply(&storage.Batch{Epoch: 1, Records: []storage.Record{{Key: []byte("a1")}, {Key: []byte("z1")}}})
		s.write(0, 3, 1, large)
		s.sink()
		s.shut()
		s.open()
		s.start()
		before := s.pebble.Metrics().BlockCache.Size
		found := slices.Concat(s.keys(Range{From: []byte("a"), To: []byte("b")}), s.keys(Range{From: []byte("j1"), To: []byte("j2")}))
		if decoded := s.pebble.Metrics().BlockCache.Size - before; decoded >= large || !slices.Equal(found, []string{"a1"}) {
			t.Errorf("the scans have decoded %d bytes, and found %q", decoded, found)
		}
	})
}

// TestScanSkipsNoRecordOrDeletion spreads the versions of keys with different first bytes over several tables.
func TestScanSkipsNoRecordOrDeletion(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 5) {
		withStore(t, func(s *testStore) {
			random, stored := rand.New(rand.NewPCG(seed, 0)), make(map[string]bool)
			draw := func() []byte {
				letters := []byte{0, 1, 'a', 'b', 0xff}
				return []byte{letters[random.IntN(5)], letters[random.IntN(5)]}[:1+random.IntN(2)]
			}
			for range 40 {
				for range 1 + random.IntN(6) {
					r := storage.Record{Key: draw(), Delete: random.IntN(3) == 0}
					stored[string(r.Key)] = !r.Delete
					if !r.Delete {
						r.Value = make([]byte, 5000*random.IntN(2))
					}
					s.apply(&storage.Batch{Epoch: 1, Records: []storage.Record{r}})
				}
				s.save()
				for range 20 {
					r := Range{From: draw(), To: draw(), Backward: random.IntN(2) == 0}
					want := slices.DeleteFunc(slices.Sorted(maps.Keys(stored)), func(key string) bool { return !stored[key] || !r.contains([]byte(key)) })
					if r.Backward {
						slices.Reverse(want)
					}
					if got := s.keys(r); !slices.Equal(got, want) {
						t.Fatalf("a scan from %q to %q got %q, want %q", r.From, r.To, got, want)
					}
				}
			}
		})
	}
}
