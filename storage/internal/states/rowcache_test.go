package states

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/cespare/xxhash/v2"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

// lookUp returns the values of the numbered keys below end, which it reads one by one.
func (s *testStore) lookUp(r Reader, end int) map[int]string {
	values := make(map[int]string)
	for i := range end {
		s.check(r.Survey(s.tb.Context(), []storage.Probe{{From: numbered(i)}}, func(_ int, _, value []byte) { values[i] = string(value) }))
	}
	return values
}

// peeksRight reports whether each value that Peek knows of the numbered keys below end is the wanted one.
func peeksRight(ctx context.Context, end int, want map[int]string) bool {
	probes, values := make([]storage.Probe, end), make([][]byte, end)
	for i := range probes {
		probes[i].From = numbered(i)
	}
	Peek(ctx, probes, values)
	for i, value := range values {
		if value != nil && string(value) != want[i] {
			return false
		}
	}
	return true
}

func (s *testStore) hasRow(i int) bool {
	_, found := s.tails.Load().rows.get(0, xxhash.Sum64(numbered(i)), numbered(i))
	return found
}

// TestCachedRowsAreThoseOfPebble compares snapshots with reads that do not use the cache. Each snapshot is read after further writes
// and checkpoints, and must not pass its old rows on to later ones. The planted fault keeps a cache through checkpoints.
func TestCachedRowsAreThoseOfPebble(t *testing.T) {
	t.Parallel()
	const keys = 60
	for seed := range seeds.Each(t, 3) {
		for _, planted := range []bool{false, true} {
			withStore(t, func(s *testStore) {
				random, kept := rand.New(rand.NewPCG(seed, 0)), s.tails.Load().rows
				change := func() {
					first := random.IntN(keys)
					s.write(first, first+1+random.IntN(5), 1, []int{0, 8, 8, deletion}[random.IntN(4)])
					switch random.IntN(20) {
					case 0:
						s.freeze()
					case 1, 2:
						s.save()
						if planted {
							stale := *s.tails.Load()
							stale.rows = kept
							s.tails.Store(&stale)
						}
					}
				}
				hits, wrong := 0, false
				for range 200 {
					if s.hasRow(random.IntN(keys)) {
						hits++
					}
					want := s.lookUp(s.reader, keys)
					s.check(Reader(s.reader).Isolate(t.Context(), func(ctx context.Context) error {
						change()
						wrong = wrong || !peeksRight(ctx, keys, want) || !maps.Equal(s.lookUp(Isolated(ctx), keys), want)
						return nil
					}))
				}
				if hits == 0 || wrong != planted {
					t.Errorf("%d hits; a snapshot was wrong: %t, want %t", hits, wrong, planted)
				}
			})
		}
	}
}

func TestRowCacheTellsRecordsWithOneHashApart(t *testing.T) {
	t.Parallel()
	c := newRowCache(&Options{ReadCacheBytes: 1 << 20})
	c.add(1, 7, []byte("key"), []byte("value"))
	_, ofOtherShard := c.get(2, 7, []byte("key"))
	_, ofOtherKey := c.get(1, 7, []byte("keyv"))
	if value, _ := c.get(1, 7, []byte("key")); string(value) != "value" || ofOtherShard || ofOtherKey {
		t.Errorf("got %q; found in another shard: %t, and under another key: %t", value, ofOtherShard, ofOtherKey)
	}
}

func TestTheRowCacheGrowsWithPlentifulMemory(t *testing.T) {
	t.Parallel()
	for memory, want := range map[uint64]int{256 << 20: 4 << 20, 4 << 30: 32 << 20, 16 << 30: 128 << 20, 1 << 40: 256 << 20} {
		c := newRowCache(&Options{CacheBytes: cacheFor(memory), ReadCacheBytes: tailFor(memory)})
		if got := c.limit * rowParts; got != want {
			t.Errorf("with %d MiB of memory, the cache has %d MiB, want %d", memory>>20, got>>20, want>>20)
		}
	}
}

func TestAFullRowCacheKeepsItsLimitAndFollowsTheLoad(t *testing.T) {
	t.Parallel()
	for _, size := range []int{0, 30, 400} {
		c := newRowCache(new(Options))
		p, value := &c.parts[0], make([]byte, size)
		add := func(i int) (kept bool) {
			key, hash := fmt.Append(nil, i), uint64(i*rowParts)
			c.add(0, hash, key, value)
			if table := p.table.Load(); table != nil && len(table.text)+8*len(table.slots) > c.limit {
				t.Fatalf("a part has %d bytes and %d slots, limit %d bytes", len(table.text), len(table.slots), c.limit)
			}
			_, kept = c.get(0, hash, key)
			return kept
		}
		n := 0
		for add(n) {
			n++
		}
		if n*(size+rowOverhead) < c.limit*3/4 {
			t.Errorf("a part is full after %d records of %d bytes", n, size)
		}
		for tries := 0; !add(n); tries++ {
			if tries > 2*renewAfter*n {
				t.Fatal("the cache has no room for the only record in use")
			}
		}
	}
}
