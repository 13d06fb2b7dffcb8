package states

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/RaduBerinde/btreemap"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

// merge returns the result of a merge in a snapshot, after which it calls meanwhile. It also returns the right result.
func (s *listedStore) merge(m storage.Merge, meanwhile func()) (got, want []place) {
	all := slices.SortedFunc(maps.Keys(s.present), func(a, b place) int { return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.shard, b.shard)) })
	if m.Backward {
		slices.Reverse(all)
	}
	for _, r := range m.Ranges {
		inside := slices.DeleteFunc(slices.Clone(all), func(p place) bool { return p.key < string(r.From) || p.key >= string(r.To) })
		want = append(want, inside[:min(len(inside), m.Limit)]...)
	}
	m.Prefix = []byte("k")
	s.check(Reader(func(from func(*DB) error) error { return from(s.DB) }).Isolate(s.t.Context(), func(ctx context.Context) error {
		meanwhile()
		return Merge(ctx, m, func(_ int, shard uint32, key, _ []byte) bool {
			got = append(got, place{string(key), shard})
			return true
		})
	}))
	return got, want
}

// TestCachedRunsAreThoseOfPebble reads random ranges, whose keys come and go in several shards. Each snapshot is read after further
// writes and checkpoints. The planted fault keeps a cache through checkpoints.
func TestCachedRunsAreThoseOfPebble(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 3) {
		for _, planted := range []bool{false, true} {
			withListedStore(t, func(s *listedStore) {
				s.build(0)
				random, kept := rand.New(rand.NewPCG(seed, 0)), s.tails.Load().keys
				key := func() string {
					return fmt.Sprint([]string{"k", "k\x00", "k with a long start"}[random.IntN(3)], random.IntN(100))
				}
				change := func() {
					for range random.IntN(20) {
						s.put(place{key(), random.Uint32N(listedShards)}, random.IntN(3) > 0)
					}
					switch random.IntN(40) {
					case 0:
						s.freeze()
					case 1:
						s.save()
						if planted {
							stale := *s.tails.Load()
							stale.keys = kept
							s.tails.Store(&stale)
						}
					}
				}
				wrong := false
				for range 300 {
					m := storage.Merge{Limit: 1 + random.IntN(1<<random.IntN(9)), Backward: random.IntN(2) == 0}
					for range 1 + random.IntN(3) {
						m.Ranges = append(m.Ranges, storage.KeyRange{From: []byte(key()), To: []byte([]string{key(), "l"}[random.IntN(4)/3])})
					}
					got, want := s.merge(m, change)
					wrong = wrong || !slices.Equal(got, want)
				}
				if wrong != planted {
					t.Errorf("a merge was wrong: %t, want %t", wrong, planted)
				}
			})
		}
	}
}

func TestRunsKeepTheLimitOfTheirCache(t *testing.T) {
	t.Parallel()
	withListedStore(t, func(s *listedStore) {
		s.build(0)
		s.fill()
		s.pass(time.Second)
		c, random := s.tails.Load().keys, rand.New(rand.NewPCG(1, 2))
		c.limit = 16 << 10
		for range 100 {
			keys := storage.KeyRange{From: numbered(random.IntN(1500)), To: numbered(1500 + random.IntN(1500))}
			if got, want := s.merge(storage.Merge{Ranges: []storage.KeyRange{keys}, Limit: 20, Backward: random.IntN(2) == 0}, func() {}); !slices.Equal(got, want) {
				t.Fatalf("got %v, want %v", got, want)
			}
		}
		size := 0
		for _, run := range c.runs[indexBuild{s.global.all[0], s.global.complete.Load()}].Ascend(btreemap.Min[runStart](), btreemap.Max[runStart]()) {
			size += run.size()
		}
		if size != c.size || size > c.limit || size < c.limit/2 || c.refused == 0 {
			t.Errorf("the runs have %d bytes, and the cache counts %d of %d; it has refused %d", size, c.size, c.limit, c.refused)
		}
	})
}
