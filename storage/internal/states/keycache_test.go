package states

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
)

func (s *testStore) reader(from func(*DB) error) error { return from(s.DB) }

func (s *testStore) scanKeys(r Reader, in Range) (keys []string) {
	ranges := []storage.KeyRange{{From: in.From, To: in.To}}
	s.check(r.ScanKeys(s.tb.Context(), []uint32{0}, ranges, func(_ int, key []byte) { keys = append(keys, string(key)) }))
	return keys
}

func (s *testStore) isCached(r Range) bool {
	return s.tails.Load().keys.find(appendStateKey(nil, 0, r.From), appendStateKey(nil, 0, r.To)) != nil
}

func numberedRange(first, end int) Range { return Range{From: numbered(first), To: numbered(end)} }

// TestCachedKeysAreThoseOfAScan compares the reads that use the cache with DB.Scan, which does not. Each snapshot
// is read after further writes and checkpoints.
func TestCachedKeysAreThoseOfAScan(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 5) {
		withStore(t, func(s *testStore) {
			random := rand.New(rand.NewPCG(seed, 0))
			change := func() {
				first := random.IntN(300)
				s.write(first, first+1+random.IntN(40), 1+random.IntN(3), []int{1, deletion}[random.IntN(2)])
				switch random.IntN(40) {
				case 0:
					s.freeze()
				case 1, 2, 3:
					s.save()
				}
			}
			hits := 0
			for range 400 {
				first := random.IntN(300)
				r := numberedRange(first, first+random.IntN(300))
				if s.isCached(r) {
					hits++
				}
				want := s.keys(r)
				s.check(Reader(s.reader).Isolate(t.Context(), func(ctx context.Context) error {
					change()
					s.compareKeys(s.reader, r, s.keys(r))
					s.compareKeys(Isolated(ctx), r, want)
					return nil
				}))
			}
			if hits == 0 {
				t.Error("no scan has found the keys of an earlier one")
			}
		})
	}
}

// compareKeys reads a range in every way that can use the cache. All values must have one byte.
func (s *testStore) compareKeys(from Reader, r Range, want []string) {
	s.tb.Helper()
	got := [4][]string{3: s.scanKeys(from, r)}
	probes := slices.Repeat([]storage.Probe{{From: r.From, To: r.To, Limit: len(want) + 1}}, 3)
	probes[1].Backward = true
	probes[2].Values = true
	s.check(from.Survey(s.tb.Context(), probes, func(i int, key, value []byte) {
		if !probes[i].Values || len(value) == 1 {
			got[i] = append(got[i], string(key))
		}
	}))
	slices.Reverse(got[1])
	for way, keys := range got {
		if !slices.Equal(keys, want) {
			s.tb.Fatalf("read %d from %s to %s has found %v, want %v", way, r.From, r.To, keys, want)
		}
	}
}

func TestAFullKeyCacheFollowsTheLoad(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		const keys, each = 2000, 100
		s.write(0, keys, 1, 1)
		s.save()
		for first := 0; first < keys; first += each {
			s.scanKeys(s.reader, numberedRange(first, first+each))
		}
		first, last := numberedRange(0, each), numberedRange(keys-each, keys)
		if c := s.tails.Load().keys; c.size > c.limit || !s.isCached(first) || s.isCached(last) {
			t.Errorf("the cache has %d of %d bytes, and should have kept only the first ranges", c.size, c.limit)
		}
		for range 2 * renewAfter * listsPerCache {
			s.scanKeys(s.reader, last)
		}
		if !s.isCached(last) {
			t.Error("the cache has no room for the only range in use")
		}
	})
}

func TestAFailedScanIsNotCached(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.write(0, 50, 1, 10_000)
		s.save()
		r := numberedRange(0, 50)
		fail := func(int, []byte) { s.disk.failing.Store(true) }
		if Reader(s.reader).ScanKeys(t.Context(), []uint32{0}, []storage.KeyRange{{From: r.From, To: r.To}}, fail) == nil {
			t.Error("the scan has not failed")
		}
		s.disk.failing.Store(false)
		if n := len(s.scanKeys(s.reader, r)); n != 50 {
			t.Errorf("the next scan has found %d keys, want 50", n)
		}
	})
}
