package states

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/quern-io/quern/storage"
)

const coldRecords, readTime = 2000, time.Millisecond

// withColdStore runs a test on records that are not cached, and on a disk that takes readTime for each read.
func withColdStore(t *testing.T, test func(s *testStore, r Reader)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		var slow atomic.Bool
		s := newTestStore(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if slow.Load() && op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, ".sst") {
				time.Sleep(readTime)
			}
			return nil
		})), "/states")
		s.write(0, coldRecords, 1, 1000)
		s.sink()
		synctest.Wait()
		s.disk.reads.Store(0)
		slow.Store(true)
		test(s, func(from func(*DB) error) error { return from(s.DB) })
	})
}

// A listRead reads the records of some keys in one call.
type listRead func(ctx context.Context, r Reader, keys [][]byte, found func(i int)) error

func readList(_ context.Context, r Reader, keys [][]byte, found func(int)) error {
	return r.Read(0, keys, func(i int, _ []byte) { found(i) })
}

func surveyList(like storage.Probe) listRead {
	return func(ctx context.Context, r Reader, keys [][]byte, found func(int)) error {
		probes := slices.Repeat([]storage.Probe{like}, len(keys))
		for i, key := range keys {
			probes[i].From, probes[i].To = key, append(slices.Clip(key), 0)
		}
		return r.Survey(ctx, probes, func(i int, _, _ []byte) { found(i) })
	}
}

var listReads = map[string]listRead{
	"read":     readList,
	"records":  surveyList(storage.Probe{}),
	"ranges":   surveyList(storage.Probe{Limit: 2, Values: true}),
	"backward": surveyList(storage.Probe{Limit: 2, Backward: true}),
	"keys": func(ctx context.Context, r Reader, keys [][]byte, found func(int)) error {
		var ranges []storage.KeyRange
		for _, key := range keys {
			ranges = append(ranges, storage.KeyRange{From: key, To: append(slices.Clip(key), 0)})
		}
		return r.ScanKeys(ctx, []uint32{0}, ranges, func(i int, _ []byte) { found(i) })
	},
	"snapshot": func(ctx context.Context, r Reader, keys [][]byte, found func(int)) error {
		return r.Isolate(ctx, func(ctx context.Context) error { return readList(ctx, Isolated(ctx), keys, found) })
	},
}

// scatteredKeys returns keys that lie in different blocks.
func scatteredKeys() (keys [][]byte) {
	for i := 0; i < coldRecords; i += 10 {
		keys = append(keys, numbered(i))
	}
	return keys
}

func (s *testStore) cacheLookups() int64 {
	m := s.pebble.Metrics().BlockCache
	return m.Hits + m.Misses
}

func TestColdReadsOverlap(t *testing.T) {
	for name, read := range listReads {
		for _, ascending := range []bool{true, false} {
			t.Run(fmt.Sprint(name, "/ascending=", ascending), func(t *testing.T) {
				withColdStore(t, func(s *testStore, r Reader) {
					keys := scatteredKeys()
					if !ascending {
						slices.Reverse(keys)
					}
					s.write(500, 501, 1, deletion)
					want := slices.DeleteFunc(slices.Clone(keys), func(key []byte) bool { return slices.Equal(key, numbered(500)) })
					var got [][]byte
					began := time.Now()
					s.check(read(s.tb.Context(), r, keys, func(i int) { got = append(got, keys[i]) }))
					if !slices.EqualFunc(got, want, slices.Equal) {
						s.tb.Errorf("found %s, want %s", got, want)
					}
					reads, rounds := int(s.disk.reads.Load()), int(time.Since(began)/readTime)
					if reads < len(want) || reads > 2*len(keys) || rounds > reads/8 {
						s.tb.Errorf("%d keys took %d reads, in the time of %d", len(keys), reads, rounds)
					}
				})
			})
		}
	}
}

// TestHelpersDoNotRelyOnTheCache leaves no room in the cache, which a store that exceeds it hardly has for new blocks.
func TestHelpersDoNotRelyOnTheCache(t *testing.T) {
	for _, name := range []string{"read", "records", "ranges", "backward", "snapshot"} {
		withColdStore(t, func(s *testStore, r Reader) {
			defer s.cache.Reserve(1 << 30)()
			keys, found := scatteredKeys(), 0
			began := time.Now()
			s.check(listReads[name](s.tb.Context(), r, keys, func(int) { found++ }))
			if rounds := int(time.Since(began) / readTime); found != len(keys) || rounds > len(keys)/4 {
				s.tb.Errorf("%s: found %d of %d keys, in the time of %d reads", name, found, len(keys), rounds)
			}
		})
	}
}

func TestRangesThatHelpersAbandonAreComplete(t *testing.T) {
	withColdStore(t, func(s *testStore, r Reader) {
		want := slices.Concat([]int{1, 2, aheadRecords, aheadRecords + 1, 3, 1000}, slices.Repeat([]int{aheadRecords}, 40))
		var probes []storage.Probe
		for i, limit := range want {
			probes = append(probes, storage.Probe{From: numbered(20 * i), To: numbered(coldRecords), Limit: limit, Values: true})
		}
		got := make([]int, len(want))
		s.check(r.Survey(s.tb.Context(), probes, func(i int, key, _ []byte) {
			if !slices.Equal(key, numbered(20*i+got[i])) {
				s.tb.Fatalf("record %d of range %d is %s", got[i], i, key)
			}
			got[i]++
		}))
		if !slices.Equal(got, want) {
			s.tb.Errorf("the ranges have %v records, want %v", got, want)
		}
	})
}

// TestLaterReadsAreNeverOlder changes all records again and again while helpers read them.
func TestLaterReadsAreNeverOlder(t *testing.T) {
	withColdStore(t, func(s *testStore, r Reader) {
		var sizes []int
		var reader sync.WaitGroup
		reader.Go(func() {
			s.check(r.Read(0, slices.Repeat(scatteredKeys(), 3), func(_ int, value []byte) { sizes = append(sizes, -len(value)) }))
		})
		for helpers.Load() == 0 {
			time.Sleep(readTime / 3)
		}
		for size := 20; size > 10; size-- {
			s.write(0, coldRecords, 10, size)
			time.Sleep(readTime)
		}
		reader.Wait()
		if !slices.IsSorted(sizes) || sizes[0] == sizes[len(sizes)-1] {
			s.tb.Errorf("the records only shrink, but their negated sizes are %v", slices.Compact(sizes))
		}
	})
}

func TestOnlyAWaitLeadsToReadingAhead(t *testing.T) {
	withColdStore(t, func(s *testStore, r Reader) {
		keys := scatteredKeys()
		lookups := func() int64 {
			before := s.cacheLookups()
			s.check(r.Read(0, keys, func(int, []byte) {}))
			return s.cacheLookups() - before
		}
		cold := lookups()
		lookups() // still expects cold keys
		if warm := lookups(); warm >= cold || warm > int64(3*len(keys)) {
			s.tb.Errorf("%d keys needed %d blocks when they were cold, and %d when they were cached", len(keys), cold, warm)
		}
	})
}

func TestAListAfterAColdOneWaitsOnce(t *testing.T) {
	for name, read := range map[string]listRead{"read": readList, "ranges": surveyList(storage.Probe{Limit: 1})} {
		withColdStore(t, func(s *testStore, r Reader) {
			var took time.Duration
			for first := range 2 {
				var keys [][]byte
				for i := 20 * first; i < coldRecords; i += 40 {
					keys = append(keys, numbered(i))
				}
				began := time.Now()
				s.check(read(s.tb.Context(), r, keys, func(int) {}))
				took = time.Since(began)
			}
			if took != readTime {
				s.tb.Errorf("%s: the second list took %v, want %v", name, took, readTime)
			}
		})
	}
}

func TestAnErrorAheadReachesTheCaller(t *testing.T) {
	for name, read := range listReads {
		withColdStore(t, func(s *testStore, r Reader) {
			found := 0
			err := read(s.tb.Context(), r, scatteredKeys(), func(int) {
				found++
				s.disk.failing.Store(true)
			})
			if err == nil || found != 1 {
				s.tb.Errorf("%s: found %d records, error %v", name, found, err)
			}
			s.disk.failing.Store(false)
		})
	}
}

func TestHelpersAreLimited(t *testing.T) {
	withColdStore(t, func(s *testStore, _ Reader) {
		var lists sync.WaitGroup
		for keys := range slices.Chunk(scatteredKeys(), listHelpers/2) {
			lists.Go(func() {
				ahead := readAhead{length: len(keys), credit: time.Second}
				probe := func(i int) storage.Probe { return storage.Probe{From: keys[i]} }
				ahead.run(s.tb.Context(), s.DB, 0, probe, func(int, []byte, []byte) {})
			})
		}
		synctest.Wait()
		during := helpers.Load()
		lists.Wait()
		if after := helpers.Load(); during != maxHelpers || after != 0 {
			s.tb.Errorf("%d helpers have run, and %d are left; want %d and 0", during, after, maxHelpers)
		}
	})
}
