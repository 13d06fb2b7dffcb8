package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/embedded/salvage"
	"github.com/quern-io/quern/storage/replicated"
)

const mergedShards = 4

// mergedStore is a store whose keys with the prefix k are read in one order. It begins without that order, whose build takes
// many pieces.
type mergedStore struct {
	*wornStore

	orders [][]byte
	random *rand.Rand
	shards map[string]uint32 // of the keys that the store must have
	values map[string]string // of those keys
}

func newMergedStore(t *testing.T) *mergedStore {
	t.Helper()
	s := &mergedStore{
		wornStore: &wornStore{t: t, fs: &wornFS{MemFS: vfs.NewCrashableMem()}},
		random:    rand.New(rand.NewPCG(1, 2)), shards: make(map[string]uint32), values: make(map[string]string),
	}
	s.open("/data")
	t.Cleanup(s.stop)
	for shard := range uint32(mergedShards) {
		_, err := s.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}})
		s.must(err)
	}
	s.change(600)
	s.checkpoint()
	return s
}

func (s *mergedStore) options(dir string) embedded.Options {
	return embedded.Options{Dir: dir, FS: s.fs, Shards: mergedShards, TailBytes: 32 << 10, CacheBytes: 1 << 20, GrowBytes: -1, MinFreeBytes: -1, Orders: s.orders}
}

// addOrder restarts the store with the order.
func (s *mergedStore) addOrder() {
	s.t.Helper()
	s.stop()
	s.orders = [][]byte{[]byte("k")}
	s.open("/data")
}

func (s *mergedStore) open(dir string) {
	s.t.Helper()
	opened, err := embedded.Open(s.t.Context(), s.options(dir))
	s.must(err)
	s.Store = opened
}

func (s *mergedStore) commit(key string, shard uint32, present bool) {
	s.t.Helper()
	s.values[key] = fmt.Sprint(s.random.Uint32())
	r := storage.Record{Key: []byte(key), Value: []byte(s.values[key]), Delete: !present}
	s.must(s.Commit(s.t.Context(), []storage.Batch{{Shard: shard, Epoch: 1, Records: []storage.Record{r}}})[0].Err)
	delete(s.shards, key)
	if present {
		s.shards[key] = shard
	}
}

// change writes or deletes n keys.
func (s *mergedStore) change(n int) {
	s.t.Helper()
	for range n {
		i := s.random.Uint64N(1000)
		s.commit(fmt.Sprintf("k%016x", i*0x9e3779b97f4a7c15), uint32(i%mergedShards), s.random.IntN(4) > 0)
	}
}

// merges reports whether the order is complete, and checks its keys if it is. It always checks the values that a snapshot has.
func (s *mergedStore) merges() bool {
	s.t.Helper()
	m := storage.Merge{Prefix: []byte("k"), Ranges: []storage.KeyRange{{From: []byte("k"), To: []byte("l")}}, Limit: math.MaxInt}
	var got []string
	err := s.Isolate(s.t.Context(), func(ctx context.Context) error {
		for key, shard := range s.shards {
			var value string
			s.must(s.Survey(ctx, []storage.Probe{{Shard: shard, From: []byte(key)}}, func(_ int, _, found []byte) { value = string(found) }))
			if value != s.values[key] {
				s.t.Fatalf("%s has the value %q, want %q", key, value, s.values[key])
			}
		}
		return s.Merge(ctx, m, func(_ int, shard uint32, key, _ []byte) bool {
			if shard == s.shards[string(key)] {
				got = append(got, string(key))
			}
			return true
		})
	})
	if errors.Is(err, errors.ErrUnsupported) {
		return false
	}
	if want := slices.Sorted(maps.Keys(s.shards)); err != nil || !slices.Equal(got, want) {
		s.t.Fatalf("the order has %d keys, %v; want %d", len(got), err, len(want))
	}
	return true
}

// salvage replaces the stopped store with its salvaged copy, and returns the report.
func (s *mergedStore) salvage() (report string) {
	s.t.Helper()
	ctx := s.t.Context()
	source, err := salvage.Open(ctx, s.fs, "/data", replicated.SalvageLog(), salvage.Report{Lost: func(err error) { report += err.Error() + "\n" }})
	s.must(err)
	s.must(embedded.Restore(ctx, s.options("/saved"), nil, func(ctx context.Context, into storage.Store) error {
		_, err := source.CopyTo(ctx, into, nil)
		return errors.Join(err, source.Close())
	}))
	s.open("/saved")
	return report
}

// mergedEvents happen to a store that has an order, or a part of one.
var mergedEvents = map[string]func(s *mergedStore){
	"power cut": func(s *mergedStore) {
		left := s.fs.CrashClone(vfs.CrashCloneCfg{})
		s.stop()
		s.fs = &wornFS{MemFS: left}
		s.open("/data")
	},
	"restore": func(s *mergedStore) {
		snapshot, err := s.Snapshot(s.t.Context())
		s.must(err)
		shards, values := maps.Clone(s.shards), maps.Clone(s.values)
		s.change(100)
		fill := func(dir string) error {
			_, err := vfs.Clone(s.fs, s.fs, snapshot.Dir, dir)
			s.must(errors.Join(err, snapshot.Close()))
			s.checkpoint()
			s.merges() // fills the cache with rows that the restore undoes
			s.shards, s.values = shards, values
			return s.Close(s.t.Context())
		}
		s.must(embedded.Restore(s.t.Context(), s.options("/restored"), fill, func(_ context.Context, restored storage.Store) error {
			s.Store, _ = restored.(*embedded.Store)
			s.change(100)
			return nil
		}))
		s.open("/restored")
	},
	"salvage": func(s *mergedStore) {
		s.stop()
		if report := s.salvage(); report != "" {
			s.t.Errorf("the salvage reports:\n%s", report)
		}
	},
	"purge": func(s *mergedStore) {
		for _, key := range []string{"k secret", "kz secret"} { // the MANIFEST has the last key of each table
			s.commit(key, 0, true)
			s.checkpoint()
			s.commit(key, 0, false)
		}
		s.must(s.Compact(s.t.Context()))
		if found, err := faultfs.Find(s.fs, "/data", "secret"); len(found) > 0 || err != nil {
			s.t.Errorf("the key is still in %v, %v", found, err)
		}
	},
}

func TestOrderIsRightAfterEachEvent(t *testing.T) {
	t.Parallel()
	for name, event := range mergedEvents {
		for stage, took := range map[string]time.Duration{"half built": 50 * time.Millisecond, "complete": time.Second} {
			bubble.Subtest(t, name+" "+stage, func(t *testing.T) {
				s := newMergedStore(t)
				s.addOrder()
				s.merges()
				bubble.Pass(took)
				s.change(100)
				s.checkpoint()
				s.change(100)
				if s.merges() != (stage == "complete") {
					t.Fatal("the build is at another stage")
				}
				event(s)
				s.merges()
				s.change(100)
				s.merges()
				bubble.Pass(time.Second)
				if !s.merges() {
					t.Error("the order is not complete")
				}
			})
		}
	}
}

func TestSalvageOfADamagedOrderLosesNothing(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newMergedStore, func(t *testing.T, s *mergedStore) {
		s.fs.noCompactions.Store(true)
		s.addOrder()
		bubble.Pass(time.Second)
		s.stop()
		s.fs.noCompactions.Store(false)
		s.flipAt(s.newest("states/*.sst"), 0.5)
		if report := s.salvage(); strings.Count(report, "\n") != 1 || !strings.Contains(report, "damaged outside its records") {
			t.Errorf("the salvage reports:\n%s", report)
		}
		bubble.Pass(time.Second)
		if !s.merges() {
			t.Error("the order is not complete")
		}
	})
}

// crampedFS is a disk with a given amount of free space.
type crampedFS struct {
	vfs.FS

	free atomic.Uint64
}

func (fs *crampedFS) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: fs.free.Load(), TotalBytes: 1 << 40}, nil
}

func TestABuildLeavesRoomForCommits(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newMergedStore, func(t *testing.T, s *mergedStore) {
		const reserve = 1 << 20
		s.stop()
		s.orders = [][]byte{[]byte("k")}
		fs, o := &crampedFS{FS: s.fs}, s.options("/data")
		fs.free.Store(reserve + 4<<10)
		o.FS, o.MinFreeBytes = fs, reserve
		opened, err := embedded.Open(t.Context(), o)
		s.must(err)
		s.Store = opened
		for _, stage := range []string{"start", "continue"} {
			fs.free.Store(reserve + 4<<10)
			bubble.Pass(time.Second)
			if s.merges() {
				t.Fatalf("a build can %s on a disk that is nearly full", stage)
			}
			fs.free.Store(1 << 40)
			bubble.Pass(time.Minute - time.Second + 50*time.Millisecond)
		}
		bubble.Pass(time.Minute)
		if !s.merges() {
			t.Error("the build has not continued")
		}
	})
}
