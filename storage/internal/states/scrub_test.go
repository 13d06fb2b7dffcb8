package states

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage/internal/files"
)

// addTable flushes a table with one record, and returns its path.
func (s *testStore) addTable(key, size int) string {
	value := make([]byte, size)
	_, _ = s.noise.Read(value)
	s.takeFlushed()
	s.check(errors.Join(s.pebble.Set(appendStateKey(nil, 0, numbered(key)), value, pebble.NoSync), s.pebble.Flush()))
	s.idle(time.Millisecond)
	return s.dir + "/" + tableName(s.takeFlushed()[0])
}

func (s *testStore) spoil(path string) {
	f, err := s.disk.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	s.check(err)
	_, err = f.WriteAt([]byte("rot"), 10)
	s.check(errors.Join(err, f.Close()))
}

// TestScrubContinues never lets a store run for long enough to read all of its tables.
func TestScrubContinues(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		const tables = 5
		var oldest string
		for key := range 1 + tables {
			s.check(s.pebble.Compact(s.tb.Context(), []byte{0}, []byte{0xff}, false)) // keeps the tables apart
			path := s.addTable(key, scrubBurst)
			if key == 0 {
				oldest = path
			}
		}
		s.spoil(oldest)
		starts := 0
		for ; starts <= tables && s.Damage() == nil; starts++ {
			s.shut()
			s.open()
			s.start()
			s.idle(scrubDelay + 5*time.Second*scrubBurst/scrubRate/2)
		}
		if starts < 2 || s.Damage() == nil {
			t.Errorf("after %d starts, the known damage is %v", starts, s.Damage())
		}
	})
}

func TestStartDoesNotRepeatALongScrub(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		for key := range 3 {
			s.addTable(key, scrubBurst)
		}
		s.shut()
		s.open()
		defer s.start()
		firstPass := func() (whole bool, next time.Time) {
			scrub := newScrubber(s.DB)
			scrub.brief = time.Millisecond
			scrub.fs = files.Uncached(s.disk, pace(s.tb.Context()))
			next = scrub.pass(s.tb.Context())
			scrub.save()
			return scrub.below == 0, next
		}
		_, due := firstPass()
		if whole, next := firstPass(); whole || next.After(due) {
			t.Errorf("after a restart, whole is %t, and the next pass is at %v instead of %v", whole, next, due)
		}
		time.Sleep(time.Until(due))
		if whole, _ := firstPass(); !whole {
			t.Error("the pass of the next day has ended early")
		}
	})
}

// threeFiles is an OldLog with the given check.
type threeFiles func(number uint64) error

func (threeFiles) OldFiles() []uint64 { return []uint64{1, 2, 3} }

func (f threeFiles) CheckOldFile(_ vfs.FS, number uint64) error { return f(number) }

func TestScrubContinuesInTheOldLog(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.shut()
		s.open()
		defer s.start()
		var read []uint64
		var scrub *scrubber
		for range 2 {
			ctx, stop := context.WithCancel(s.tb.Context())
			s.o.OldLog = threeFiles(func(number uint64) error {
				read = append(read, number)
				if len(read)%2 == 0 {
					stop()
				}
				return ctx.Err()
			})
			scrub = newScrubber(s.DB)
			scrub.fs = s.disk
			scrub.pass(ctx)
			scrub.save()
			stop()
		}
		if want := []uint64{3, 2, 2, 1}; !slices.Equal(read, want) {
			t.Errorf("two interrupted passes have read the files %v, want %v", read, want)
		}
		for _, want := range []error{files.ErrCorrupt, nil} {
			s.o.OldLog = threeFiles(func(uint64) error { return want })
			scrub.pass(s.tb.Context())
			scrub.check(s.tb.Context(), allParts)
			if !errors.Is(s.Damage(), want) {
				t.Errorf("the known damage is %v, want %v", s.Damage(), want)
			}
		}
	})
}

func TestDamageSlowsCompactionsDown(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		s.spoil(s.addTable(0, 100))
		for range 4 {
			s.addTable(0, 100)
		}
		before := s.disk.reads.Load()
		s.idle(time.Minute)
		if reads := s.disk.reads.Load() - before; reads > 1000 || s.lastCheckpointError() == nil {
			t.Errorf("%d reads in a minute, and the last compaction has ended with %v", reads, s.lastCheckpointError())
		}
		if _, err := s.Compact(s.tb.Context()); err == nil {
			t.Error("a damaged table was compacted")
		}
	})
}
