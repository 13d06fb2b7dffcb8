package embedded_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/bubble"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

// wornFS is a disk on which a test can watch the reads, and make them fail.
type wornFS struct {
	*vfs.MemFS

	reading atomic.Pointer[func(path string, from, to int64) error]
	// noCompactions keeps tables from being merged.
	noCompactions atomic.Bool
}

func (w *wornFS) Create(path string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == "pebble-compaction" && w.noCompactions.Load() {
		return nil, syscall.ENOSPC
	}
	return w.MemFS.Create(path, category)
}

func (w *wornFS) onRead(f func(path string, from, to int64) error) { w.reading.Store(&f) }

func (w *wornFS) Open(path string, _ ...vfs.OpenOption) (vfs.File, error) {
	f, err := w.MemFS.Open(path)
	if err != nil {
		return nil, err
	}
	return &wornFile{File: f, fs: w, path: path}, nil
}

type wornFile struct {
	vfs.File

	fs     *wornFS
	path   string
	offset int64
}

func (f *wornFile) Read(p []byte) (int, error) {
	n, err := f.ReadAt(p, f.offset)
	f.offset += int64(n)
	return n, err
}

func (f *wornFile) ReadAt(p []byte, offset int64) (int, error) {
	if hook := f.fs.reading.Load(); hook != nil {
		if err := (*hook)(f.path, offset, offset+int64(len(p))); err != nil {
			return 0, err
		}
	}
	return f.File.ReadAt(p, offset)
}

// wornStore is a store on a wornFS, with the records that it has acknowledged.
type wornStore struct {
	*embedded.Store

	t       *testing.T
	fs      *wornFS
	noise   *rand.ChaCha8
	want    map[string]string
	metrics *metrics.Set
	// failSync makes the next sync of the journal fail.
	failSync atomic.Bool
}

// newWornStore returns a store with 200 records in one table, of which the journal has overwritten 20.
func newWornStore(t *testing.T) *wornStore {
	t.Helper()
	s := &wornStore{t: t, fs: &wornFS{MemFS: vfs.NewCrashableMem()}, noise: rand.NewChaCha8([32]byte{}), want: map[string]string{}}
	s.open("/data")
	t.Cleanup(s.stop)
	_, err := s.Raise(t.Context(), []storage.Raise{{Shard: 0, Epoch: 1}, {Shard: 1, Epoch: 1}})
	s.must(err)
	s.put(0, 200, 500)
	s.must(s.Compact(t.Context()))
	s.put(0, 20, 500)
	bubble.Pass(0)
	return s
}

func (s *wornStore) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *wornStore) open(dir string) {
	s.t.Helper()
	fs := faultfs.Wrap(s.fs, func(op, path string) error {
		if op == "sync" && inJournal(path) && s.failSync.Swap(false) {
			return syscall.EIO
		}
		return nil
	})
	s.metrics = metrics.NewSet()
	opened, err := embedded.Open(s.t.Context(), embedded.Options{Dir: dir, FS: fs, Metrics: s.metrics, Shards: 2, CacheBytes: 1 << 20, GrowBytes: -1, MinFreeBytes: -1})
	s.must(err)
	s.Store = opened
}

func (s *wornStore) stop() { s.must(s.Close(context.Background())) }

// put commits each of the given keys separately.
func (s *wornStore) put(from, to, size int) {
	s.t.Helper()
	for i := from; i < to; i++ {
		r := storage.Record{Key: fmt.Appendf(nil, "%03d", i), Value: make([]byte, size)}
		_, _ = s.noise.Read(r.Value)
		s.must(s.Commit(s.t.Context(), []storage.Batch{{Shard: 1, Epoch: 1, Records: []storage.Record{r}}})[0].Err)
		s.want[string(r.Key)] = string(r.Value)
	}
}

func (s *wornStore) checkpoint() {
	s.t.Helper()
	snapshot, err := s.Snapshot(s.t.Context())
	s.must(err)
	s.must(snapshot.Close())
}

func (s *wornStore) records() map[string]string {
	s.t.Helper()
	got := map[string]string{}
	s.must(s.Scan(s.t.Context(), 1, nil, nil, func(key, value []byte) bool {
		got[string(key)] = string(value)
		return true
	}))
	return got
}

// files returns the sorted paths that match a pattern in the data directory. It omits tables without records.
func (s *wornStore) files(pattern string) (paths []string) {
	s.t.Helper()
	dir, pattern := filepath.Split("/data/" + pattern)
	names, err := s.fs.List(dir)
	s.must(err)
	for _, name := range slices.Sorted(slices.Values(names)) {
		if ok, _ := filepath.Match(pattern, name); ok && (pattern != "*.sst" || len(read(s.t, s.fs.MemFS, dir+name)) > 5000) {
			paths = append(paths, dir+name)
		}
	}
	return paths
}

func (s *wornStore) newest(pattern string) string { return slices.Max(s.files(pattern)) }

// flipAt flips a bit in place, after a share of the file. A second call undoes it.
func (s *wornStore) flipAt(path string, share float64) {
	content := read(s.t, s.fs.MemFS, path)
	at := int(share * float64(len(content)-1))
	f, err := s.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	s.must(err)
	_, err = f.WriteAt([]byte{content[at] ^ 1}, int64(at))
	s.must(errors.Join(err, f.Sync(), f.Close()))
}

var harms = map[string]func(s *wornStore, path string){
	"first bit":  func(s *wornStore, path string) { s.flipAt(path, 0) },
	"middle bit": func(s *wornStore, path string) { s.flipAt(path, 0.5) },
	"last bit":   func(s *wornStore, path string) { s.flipAt(path, 1) },
	"removed":    func(s *wornStore, path string) { s.must(s.fs.Remove(path)) },
	"shortened": func(s *wornStore, path string) {
		content := read(s.t, s.fs, path)
		write(s.t, s.fs, path, string(content[:len(content)/2]))
	},
	"unreadable": func(s *wornStore, path string) {
		before, err := s.fs.Stat(path)
		s.must(err)
		bubble.Pass(time.Millisecond)
		at, fs := before.Size()/2, s.fs
		fs.onRead(func(name string, from, to int64) error {
			if now, err := fs.Stat(path); name == path && from <= at && at < to && err == nil && now.ModTime().Equal(before.ModTime()) {
				return syscall.EIO
			}
			return nil
		})
	},
}

// TestRepairFromMemory damages each file of which a running store has a copy in memory.
func TestRepairFromMemory(t *testing.T) {
	t.Parallel()
	endings := map[string]func(s *wornStore){
		"stop": (*wornStore).stop,
		"compact": func(s *wornStore) {
			ctx, cancel := context.WithTimeout(s.t.Context(), 10*time.Second)
			defer cancel()
			s.must(s.Compact(ctx))
			s.stop()
		},
		"scrub and power failure": func(s *wornStore) {
			bubble.Pass(time.Minute)
			s.must(s.Damage())
			left := s.fs.CrashClone(vfs.CrashCloneCfg{})
			s.stop()
			s.fs = &wornFS{MemFS: left}
		},
	}
	for _, file := range []string{"journal/*.log", "FORMAT", "states/MANIFEST-*", "states/OPTIONS-*", "states/marker.manifest.*", "states/marker.format*"} {
		for kind, harm := range harms {
			if strings.Contains(file, "marker") && kind != "removed" { // they are empty
				continue
			}
			for name, end := range endings {
				bubble.Subtest(t, file+" "+kind+" "+name, func(t *testing.T) {
					s := newWornStore(t)
					harm(s, s.newest(file))
					end(s)
					s.open("/data")
					if !maps.Equal(s.records(), s.want) {
						t.Error("records are missing or out of date")
					}
				})
			}
		}
	}
}

// TestRecoveryWithDamagedJournal lets a disk that has damaged the journal also fail a sync.
func TestRecoveryWithDamagedJournal(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"first bit", "middle bit", "removed", "shortened"} {
		bubble.Subtest(t, kind, func(t *testing.T) {
			s := newWornStore(t)
			bubble.Pass(time.Second)
			harms[kind](s, s.newest("journal/*.log"))
			s.failSync.Store(true)
			if v := s.Commit(t.Context(), []storage.Batch{{Shard: 1, Epoch: 1}}); v[0].Status != storage.Unclear {
				t.Fatalf("the failed commit: %+v", v[0])
			}
			bubble.Pass(time.Second)
			s.stop()
			s.open("/data")
			if !maps.Equal(s.records(), s.want) {
				t.Error("records are missing or out of date")
			}
		})
	}
}

func TestDamagedTableIsReportedUntilItIsWhole(t *testing.T) {
	t.Parallel()
	for kind, harm := range harms {
		bubble.Subtest(t, kind, func(t *testing.T) {
			s := newWornStore(t)
			bubble.Pass(time.Minute)
			s.must(errors.Join(s.Damage(), s.Verify(t.Context())))
			table := s.newest("states/*.sst")
			whole := read(t, s.fs, table)
			wantDamage := func(when string, err error) {
				if !errors.Is(err, embedded.ErrCorrupt) || !strings.Contains(err.Error(), table) {
					t.Errorf("%s: got %v, want damage in %s", when, err, table)
				}
			}
			if kind == "middle bit" {
				bubble.Pass(24*time.Hour - time.Minute)
			}
			harm(s, table)
			if kind == "middle bit" {
				bubble.Pass(time.Minute)
				wantDamage("after a day", s.Damage())
				s.stop()
				s.open("/data")
				wantDamage("after a restart", s.Damage())
			}
			wantDamage("Verify", s.Verify(t.Context()))
			bubble.Pass(2 * time.Minute)
			wantDamage("later", s.Damage())
			if got := s.metrics.GetOrCreateGauge("quern_store_damaged", nil).Get(); got != 1 {
				t.Errorf("quern_store_damaged is %v", got)
			}
			if kind == "middle bit" { // in place, because a compaction has the file open
				harm(s, table)
			} else {
				write(t, s.fs, table, string(whole))
			}
			bubble.Pass(2 * time.Minute)
			s.must(s.Damage())
		})
	}
}

func TestCheckpointKeepsJournalUntilTablesAreReadable(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWornStore, func(t *testing.T, s *wornStore) {
		journal, old := s.newest("journal/*.log"), s.newest("states/*.sst")
		s.fs.onRead(func(path string, from, _ int64) error {
			if strings.HasSuffix(path, ".sst") && path > old && from == 0 {
				return syscall.EIO
			}
			return nil
		})
		if _, err := s.Snapshot(t.Context()); !errors.Is(err, embedded.ErrCorrupt) {
			t.Errorf("got %v, want ErrCorrupt", err)
		}
		_, err := s.fs.Stat(journal)
		s.must(err)
		s.fs.reading.Store(nil)
		bubble.Pass(2 * time.Minute)
		s.must(s.Damage())
		s.checkpoint()
	})
}

// TestStopSparesAnotherDirectory moves the directory of a running store away, as an operator might before a restore.
func TestStopSparesAnotherDirectory(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "data")
	s, err := embedded.Open(t.Context(), embedded.Options{Dir: dir, Shards: 1, MinFreeBytes: -1})
	if err != nil {
		t.Fatal(err)
	}
	states := filepath.Join(dir, "states")
	if err := errors.Join(os.Rename(dir, dir+".old"), os.MkdirAll(states, 0o750), s.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.Remove(states), os.Remove(dir)); err != nil {
		t.Errorf("the store has written into the new directory: %v", err)
	}
}

func TestCleanStopWithoutJournalDirectory(t *testing.T) {
	t.Parallel()
	bubble.Run(t, newWornStore, func(t *testing.T, s *wornStore) {
		s.must(s.fs.RemoveAll("/data/journal"))
		s.put(20, 22, 500)
		s.stop()
		s.open("/data")
		if !maps.Equal(s.records(), s.want) {
			t.Error("acknowledged records are lost")
		}
	})
}
