package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/salvage"
	"github.com/quern-io/quern/storage/replicated"
)

// newLayeredStore returns a stopped store whose records are in an old table, a new table and the journal.
func newLayeredStore(t *testing.T) *wornStore {
	t.Helper()
	s := newWornStore(t)
	s.put(20, 100, 500)
	s.must(s.Commit(t.Context(), []storage.Batch{{Shard: 1, Epoch: 1, Records: []storage.Record{{Key: []byte("050"), Delete: true}}}})[0].Err)
	delete(s.want, "050")
	s.fs.noCompactions.Store(true)
	s.checkpoint()
	s.put(180, 220, 500)
	s.stop()
	s.fs.noCompactions.Store(false)
	if tables := s.files("states/*.sst"); len(tables) != 2 {
		t.Fatalf("the tables are %v", tables)
	}
	return s
}

var lostRange = regexp.MustCompile(`has lost its records between (?:"(\d+)" in shard 1|the first key) and (?:"(\d+)"|(the last key))`)

// save salvages the store, and checks that the report accounts for each wrong record. It returns their number.
func (s *wornStore) save() (wrong int, report string) {
	s.t.Helper()
	ctx, before := s.t.Context(), s.Info()
	source, err := salvage.Open(ctx, s.fs, "/data", replicated.SalvageLog(), salvage.Report{Lost: func(err error) { report += err.Error() + "\n" }})
	s.must(err)
	o := embedded.Options{Dir: "/saved", FS: s.fs, ClusterID: source.ClusterID, Shards: source.Shards, GrowBytes: -1}
	s.must(embedded.Restore(ctx, o, nil, func(ctx context.Context, into storage.Store) error {
		_, err := source.CopyTo(ctx, into, nil)
		return errors.Join(err, source.Close())
	}))
	s.open("/saved")
	if s.Info() != before {
		s.t.Errorf("the store is %+v, want %+v", s.Info(), before)
	}
	got, ranges := s.records(), lostRange.FindAllStringSubmatch(report, -1)
	for i := range 220 {
		key := fmt.Sprintf("%03d", i)
		if got[key] == s.want[key] {
			continue
		}
		wrong++
		switch {
		case i >= 180 && strings.Contains(report, "any record that they changed last"):
		case got[key] == "" && slices.ContainsFunc(ranges, func(r []string) bool { return r[1] <= key && key <= r[2]+r[3] }):
		case strings.Contains(report, `"`+key+`" in shard 1 is saved, but may have an older value`):
		default:
			s.t.Fatalf("%s is wrong, but the report is:\n%s", key, report)
		}
	}
	return wrong, report
}

func TestSalvageOfDataDirectory(t *testing.T) {
	t.Parallel()
	const block = 10 // records
	for _, test := range []struct {
		pattern string
		pick    func([]string) string
		most    map[string]int // the records that each harm may cost
	}{
		{"states/*.sst", slices.Min[[]string], map[string]int{"middle bit": block, "unreadable": block, "shortened": 80, "removed": 80}},
		{"states/*.sst", slices.Max[[]string], map[string]int{"first bit": block, "middle bit": block, "unreadable": block, "shortened": 60, "removed": 100}},
		{"journal/*.log", slices.Max[[]string], map[string]int{"middle bit": 1, "last bit": 1, "unreadable": block, "shortened": 21, "removed": 40}},
		{"journal/END", slices.Max[[]string], nil},
		{"states/MANIFEST-*", slices.Max[[]string], nil},
		{"states/OPTIONS-*", slices.Max[[]string], nil},
		{"FORMAT", slices.Max[[]string], nil},
	} {
		for kind, harm := range harms {
			bubble.Subtest(t, test.pattern+" "+kind, func(t *testing.T) {
				s := newLayeredStore(t)
				harm(s, test.pick(s.files(test.pattern)))
				if wrong, report := s.save(); wrong > test.most[kind] {
					t.Errorf("%d records are wrong, want at most %d:\n%s", wrong, test.most[kind], report)
				}
			})
		}
	}
}

func TestSalvageBetweenTwoBadBlocks(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newLayeredStore, func(t *testing.T, s *wornStore) {
		s.flipAt(s.newest("states/*.sst"), 0.2)
		s.flipAt(s.newest("states/*.sst"), 0.8)
		if wrong, report := s.save(); wrong == 0 || wrong > 20 || strings.Count(report, "older value") != wrong {
			t.Errorf("%d records are wrong:\n%s", wrong, report)
		}
	})
}

func TestSalvageIgnoresObsoleteTable(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newLayeredStore, func(t *testing.T, s *wornStore) {
		old := s.files("states/*.sst")[0]
		s.must(vfs.Copy(s.fs, old, "/old"))
		s.open("/data")
		s.must(s.Compact(t.Context()))
		s.stop()
		s.must(s.fs.Rename("/old", old))
		if wrong, report := s.save(); wrong > 0 || report != "" {
			t.Errorf("%d records are wrong:\n%s", wrong, report)
		}
	})
}

// TestSalvageAfterFailedStart lets Pebble begin a new, empty MANIFEST.
func TestSalvageAfterFailedStart(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newLayeredStore, func(t *testing.T, s *wornStore) {
		s.must(s.fs.Remove(s.newest("states/marker.manifest.*")))
		openFails(t, embedded.Options{Dir: "/data", FS: s.fs}, embedded.ErrCorrupt, "--skip-damaged")
		for _, kind := range []string{"shortened", "removed"} {
			harms[kind](s, "/data/FORMAT")
			openFails(t, embedded.Options{Dir: "/data", FS: s.fs}, embedded.ErrForeign, "--skip-damaged")
		}
		if wrong, report := s.save(); wrong > 0 {
			t.Errorf("%d records are wrong:\n%s", wrong, report)
		}
	})
}
