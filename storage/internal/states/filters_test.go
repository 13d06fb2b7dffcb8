package states

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/quern-io/quern/storage"
)

func TestTheCacheFollowsTheFilters(t *testing.T) {
	t.Parallel()
	withStore(t, func(s *testStore) {
		const records = 4000
		s.write(0, records, 1, 4<<10)
		s.sink()
		s.idle(2 * reviewEvery)

		s.writing <- struct{}{}
		var log bytes.Buffer
		shared := &storage.Filters{Credit: 6 << 20}
		s.o.Filters = shared
		s.o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		free := s.o.pebbleBytes() / 2
		for _, step := range []struct {
			filters, borrowed int64
			off               bool
			warnings          int
		}{
			{filters: free},
			{filters: free + 2<<20, borrowed: 3 << 20},
			{filters: free + 4<<20, borrowed: 6 << 20},
			{filters: free + 5<<20, borrowed: 6 << 20, off: true, warnings: 1},
			{filters: free + 6<<20, borrowed: 6 << 20, off: true, warnings: 1},
			{filters: free, warnings: 1},
		} {
			s.tableBytes.Store(1 << 30)
			s.fitFilters(uint64(step.filters * 8 / filterBits))
			if shared.Borrowed.Load() != step.borrowed || s.largeFilters.Load() != step.off || shared.SaveReads.Load() == step.off {
				t.Errorf("%+v: borrowed %d, off %t, saves reads %t", step, shared.Borrowed.Load(), s.largeFilters.Load(), shared.SaveReads.Load())
			}
			if strings.Count(log.String(), "remedy=") != step.warnings {
				t.Errorf("%+v: the log has %q", step, &log)
			}
			s.keys(Range{}) // fills the cache
			if size := s.cache.Size() - step.borrowed; size < s.o.CacheBytes-1<<20 || size > s.o.pebbleBytes() {
				t.Errorf("%+v: the cache holds %d bytes besides those borrowed", step, size)
			}
		}
		<-s.writing

		s.tablesChanged.Store(true)
		s.idle(2 * reviewEvery)
		if shared.SaveReads.Load() {
			t.Error("a review has not found that the store is small")
		}
	})
}
