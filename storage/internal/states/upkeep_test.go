package states

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
)

// watchedFS counts the reads of tables, and fails them on request.
type watchedFS struct {
	vfs.FS

	reads   atomic.Int64
	failing atomic.Bool
}

type watchedTable struct {
	vfs.File

	fs *watchedFS
}

func (fs *watchedFS) Open(name string, opts ...vfs.OpenOption) (vfs.File, error) {
	f, err := fs.FS.Open(name, opts...)
	if err != nil || !strings.HasSuffix(name, ".sst") {
		return f, err
	}
	return watchedTable{f, fs}, nil
}

func (f watchedTable) ReadAt(p []byte, offset int64) (int, error) {
	f.fs.reads.Add(1)
	if f.fs.failing.Load() {
		return 0, syscall.EIO
	}
	return f.File.ReadAt(p, offset)
}

// testStore is a store with one shard and no log.
type testStore struct {
	*DB

	tb    testing.TB
	disk  *watchedFS
	dir   string
	early chan struct{}
	noise *rand.ChaCha8
}

func newTestStore(tb testing.TB, fs vfs.FS, dir string) *testStore {
	tb.Helper()
	s := &testStore{tb: tb, disk: &watchedFS{FS: fs}, dir: dir, early: make(chan struct{}, 1), noise: rand.NewChaCha8([32]byte{})}
	s.open()
	s.start()
	tb.Cleanup(s.shut)
	return s
}

func withStore(t *testing.T, test func(s *testStore)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { test(newTestStore(t, vfs.NewMem(), "/states")) })
}

func (s *testStore) check(err error) {
	s.tb.Helper()
	if err != nil {
		s.tb.Fatal(err)
	}
}

func (s *testStore) open() {
	s.DB = New(Options{
		FS: s.disk, Dir: s.dir, CacheBytes: 4 << 20, ReadCacheBytes: 16 << 10,
		Logger: slog.New(slog.DiscardHandler), Checkpoint: s.early,
		Spare: func() error { return nil }, Failed: func(err error) { s.tb.Error(err) }, Flushed: func(*Frozen, time.Duration) {},
	})
	s.check(s.Open())
}

func (s *testStore) start() {
	_, err := s.Load(make([]payload.Row, 1))
	s.check(errors.Join(err, s.Pin()))
	s.Start(NewTail(1))
}

func (s *testStore) shut() {
	s.Halt()
	s.check(s.Close())
}

func numbered(i int) []byte { return fmt.Appendf(nil, "k%07d", i) }

// deletion is the size of a value that write deletes.
const deletion = -1

// write writes the keys from first up to end, in the given steps.
func (s *testStore) write(first, end, step, size int) {
	b := &storage.Batch{Epoch: 1}
	for i := first; i < end; i += step {
		value := make([]byte, max(size, 0))
		_, _ = s.noise.Read(value)
		b.Records = append(b.Records, storage.Record{Key: numbered(i), Value: value, Delete: size == deletion})
	}
	s.apply(b)
}

func (s *testStore) apply(b *storage.Batch) {
	t := s.Active()
	content := payload.AppendBatch(t.Room(payload.BatchBound(b)), b)
	_, err := t.Apply([]payload.Row{{Epoch: 1}}, content, t.Accept(len(content)))
	s.check(err)
}

func (s *testStore) freeze() {
	if !s.Frozen() {
		s.Freeze([]payload.Row{{Epoch: 1}}, Position{}, 0)
	}
}

func (s *testStore) save() {
	s.freeze()
	s.check(s.AwaitCheckpoint(s.tb.Context()))
}

// sink moves everything to the bottom level.
func (s *testStore) sink() {
	s.save()
	_, err := s.Compact(s.tb.Context())
	s.check(err)
}

// idle lets time pass, and grants the requests for checkpoints.
func (s *testStore) idle(d time.Duration) {
	for end := time.After(d); ; {
		select {
		case <-s.early:
			s.freeze()
		case <-end:
			synctest.Wait()
			return
		}
	}
}

// entries returns the number of entries that a scan of Pebble passes up to the given key.
func (s *testStore) entries(end int) int64 {
	it, err := s.newIter(&pebble.IterOptions{LowerBound: []byte{kindState}, UpperBound: appendStateKey(nil, 0, numbered(end))})
	s.check(err)
	for ok := it.First(); ok; ok = it.Next() {
	}
	defer it.Close()
	return entriesPassed(it)
}

func (s *testStore) keys(r Range) (keys []string) {
	s.check(s.Scan(s.tb.Context(), r, func(key, _ []byte) bool {
		keys = append(keys, string(key))
		return true
	}))
	return keys
}

func (s *testStore) tables() (size uint64, names []string) {
	levels, err := s.pebble.SSTables()
	s.check(err)
	for _, t := range slices.Concat(levels...) {
		size += t.Size
		names = append(names, t.FileNum.String())
	}
	return size, names
}

// makeGap deletes the keys below 3000, except for 1500. So much data remains that no compaction is worthwhile.
func (s *testStore) makeGap() {
	s.write(0, 3000, 1, 1)
	s.write(3000, 3020, 1, 100_000)
	s.sink()
	s.write(0, 3000, 1, deletion)
	s.write(1500, 1501, 1, 1)
}

func TestReadsStopPassingDeletedKeys(t *testing.T) {
	t.Parallel()
	from, to := numbered(0), numbered(3000)
	for name, read := range map[string]func(s *testStore, r Reader){
		"forward":  func(s *testStore, _ Reader) { s.keys(Range{}) },
		"backward": func(s *testStore, _ Reader) { s.keys(Range{Backward: true}) },
		"survey": func(s *testStore, r Reader) {
			s.check(r.Survey(s.tb.Context(), []storage.Probe{{From: from, To: []byte("z"), Limit: 2}}, func(int, []byte, []byte) {}))
		},
		"isolated keys": func(s *testStore, r Reader) {
			s.check(r.Isolate(s.tb.Context(), func(ctx context.Context) error {
				return Isolated(ctx).ScanKeys(ctx, []uint32{0}, []storage.KeyRange{{From: from, To: to}}, func(int, []byte) {})
			}))
		},
		"many lookups": func(s *testStore, r Reader) {
			if s.Active().Bytes() > 0 { // lookups pass nothing in a tail
				s.save()
			}
			s.check(r.Read(0, append(slices.Repeat([][]byte{from}, manyKeys), to), func(int, []byte) {}))
		},
	} {
		withStore(t, func(s *testStore) {
			s.makeGap()
			for range 4 {
				read(s, func(from func(*DB) error) error { return from(s.DB) })
				s.idle(5 * time.Second)
			}
			if tail, entries := s.Active().Bytes(), s.entries(3000); tail > 0 || entries > minGap {
				t.Errorf("%s: the tail has %d bytes, and a scan passes %d entries", name, tail, entries)
			}
			if keys := s.keys(Range{}); len(keys) != 21 {
				t.Errorf("%s: %d keys are left, want 21", name, len(keys))
			}
		})
	}
}

func TestSlowScansPayForACheckpoint(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.write(0, checkpointPrice/4, 1, deletion)
		for scans := 1; scans <= 4; scans++ {
			s.keys(Range{})
			s.idle(2 * gapsPause)
			if done := s.Active().Bytes() == 0; done != (scans == 4) {
				t.Errorf("checkpoint after %d scans: %t", scans, done)
			}
		}
	})
}

func TestFailedReadBridgesNothing(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.makeGap()
		s.save()
		s.entries(1400) // caches the start of the gap
		s.disk.failing.Store(true)
		s.gaps.add(appendStateKey(nil, 0, nil), upperBound(0, nil))
		s.idle(time.Second)
		s.disk.failing.Store(false)
		if keys := s.keys(Range{}); len(keys) != 21 {
			t.Errorf("%d keys are left, want 21", len(keys))
		}
	})
}

func TestCompactErasesTheEndsOfBridges(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.makeGap()
		s.save()
		s.keys(Range{From: []byte("a-secret")})
		s.idle(time.Second)
		_, err := s.Compact(s.tb.Context())
		s.check(err)
		s.save()
		levels, err := s.pebble.SSTables(pebble.WithProperties())
		s.check(err)
		for _, table := range slices.Concat(levels...) {
			if table.Properties.NumDeletions > 0 {
				t.Errorf("the table from %q on has deletions", table.Smallest.UserKey)
			}
		}
	})
}

// TestUpkeepChangesNoRecord writes into gaps and deletes around them, while they are being bridged.
func TestUpkeepChangesNoRecord(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 5) {
		withStore(t, func(s *testStore) {
			random, live := rand.New(rand.NewPCG(seed, 0)), make(map[string]bool)
			s.write(9000, 9010, 1, 100_000)
			s.sink()
			for range 150 {
				first := random.IntN(1000)
				end, step, size := first+random.IntN(400), 1, deletion
				if random.IntN(2) == 0 {
					step, size = 1+random.IntN(80), 1
				}
				s.write(first, end, step, size)
				for i := first; i < end; i += step {
					live[string(numbered(i))] = size != deletion
				}
				switch random.IntN(8) {
				case 0:
					s.freeze()
				case 1, 2:
					time.Sleep(gapsPause)
				}
				r := Range{From: numbered(random.IntN(700)), To: numbered(700 + random.IntN(700)), Backward: random.IntN(2) == 0}
				want := slices.DeleteFunc(slices.Sorted(maps.Keys(live)), func(key string) bool { return !live[key] || !r.contains([]byte(key)) })
				if got := slices.Sorted(slices.Values(s.keys(r))); !slices.Equal(got, want) {
					s.tb.Fatalf("got the keys %v, want %v", got, want)
				}
			}
		})
	}
}

// TestSpaceIsFreedWithoutWrites has a few large records among many small ones, so that averages mislead.
func TestSpaceIsFreedWithoutWrites(t *testing.T) {
	t.Parallel()
	for _, how := range []string{"deleted", "shrunk", "restarted", "upgraded"} {
		withStore(t, func(s *testStore) {
			s.write(0, 5000, 1, 1)
			s.write(0, 5000, 100, 100_000)
			s.sink()
			full, _ := s.tables()
			s.write(0, 5000, 100, cmp.Or(map[string]int{"shrunk": 1}[how], deletion))
			if how == "restarted" || how == "upgraded" {
				s.save()
				if how == "upgraded" {
					s.check(errors.Join(s.pebble.Delete(metaGarbage, pebble.NoSync), s.pebble.Flush()))
				}
				s.shut()
				s.open()
				s.start()
				s.writing <- struct{}{}
				if s.garbage < int64(full)/2 {
					t.Errorf("%s: the garbage is estimated at %d of %d bytes", how, s.garbage, full)
				}
				<-s.writing
			}
			s.idle(10 * time.Second)
			left, names := s.tables()
			if left > full/10 {
				t.Errorf("%s: %d of %d bytes are left", how, left, full)
			}
			s.idle(scrubDelay) // the scrub reads each table once
			reads := s.disk.reads.Load()
			s.idle(time.Hour)
			if _, later := s.tables(); !slices.Equal(later, names) || s.disk.reads.Load() != reads {
				t.Errorf("%s: the store does not come to rest", how)
			}
		})
	}
}

// TestSpaceIsFreedAfterAView lets old values reach the bottom level together with the records that replace them.
func TestSpaceIsFreedAfterAView(t *testing.T) {
	t.Parallel()
	const large, count = 100_000, 20
	for _, size := range []int{deletion, 1, large} {
		withStore(t, func(s *testStore) {
			s.write(0, 100*count, 1, 1)
			s.write(0, 100*count, 100, large)
			s.sink()
			view, taken := s.AskView(0)
			s.check(taken.Wait(s.tb.Context()))
			s.write(0, 100*count, 100, size)
			s.save()
			s.check(s.pebble.Compact(s.tb.Context(), []byte{0}, []byte{0xff}, false))
			s.check(view.Close())
			s.idle(time.Minute)
			if left, _ := s.tables(); int(left) > count*size+3*large {
				t.Errorf("%d bytes are left for %d values of size %d", left, count, size)
			}
		})
	}
}

func TestSearchLeavesLiveDataAlone(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.write(0, 500, 1, 10_000)
		s.sink()
		s.write(0, 500, 50, deletion)
		s.save()
		_, before := s.tables()
		s.check(s.reclaimRange(s.tb.Context(), []byte{0}, []byte{0xff}))
		if _, after := s.tables(); !slices.Equal(before, after) {
			t.Errorf("the tables %v have become %v", before, after)
		}
	})
}

func TestUnreadableStatisticsAreRetriedSlowly(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.sink()
		s.shut()
		s.disk.failing.Store(true)
		s.disk.reads.Store(0)
		s.open()
		time.Sleep(10 * statisticsRetry)
		if reads, err := s.disk.reads.Load(), s.lastCheckpointError(); reads == 0 || reads > 50 || err != nil {
			t.Errorf("%d reads, and checkpoints report %v", reads, err)
		}
	})
}

func TestMissingKeysReadNoRecords(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.write(0, 1000, 2, 4000)
		s.sink()
		before := s.disk.reads.Load()
		for i := 1; i < 1000; i += 2 {
			_, err := s.Read(0, [][]byte{numbered(i)}, func(int, []byte) { t.Error("found the key", i) })
			s.check(err)
		}
		if reads := s.disk.reads.Load() - before; reads > 50 {
			t.Errorf("%d reads for 500 missing keys", reads)
		}
	})
}

// BenchmarkLookup compares lookups with Pebble's Get, in a store that is 25 times as large as its cache.
func BenchmarkLookup(b *testing.B) {
	const keys, part = 1_000_000, 200_000
	s := newTestStore(b, vfs.Default, b.TempDir())
	for i := 0; i < 2*keys; i += part {
		s.write(i, i+part, 2, 100)
		s.sink()
	}
	for odd, name := range []string{"present", "missing"} {
		run := func(how string, get func(key []byte)) {
			b.Run(name+"/"+how, func(b *testing.B) {
				before := machine.CPUTime()
				for b.Loop() {
					get(appendStateKey(nil, 0, numbered(2*rand.IntN(keys)+odd)))
				}
				b.ReportMetric(float64(machine.CPUTime()-before)/float64(b.N), "cpu-ns/op")
			})
		}
		run("DB", func(key []byte) { _ = s.get(key, 0, func(int, []byte) {}) })
		run("Get", func(key []byte) {
			_, closer, err := s.pebble.Get(key)
			if err == nil {
				_ = closer.Close()
			}
		})
	}
}
