//go:build system || long

package replicated

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/seeds"
	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/datadir"
)

// cutOffs converts a directory and opens the result, cutting the power before one of the file
// operations. The second callback then reports whether the old or the new directory remains.
// cutOffs repeats these steps for every eighth operation, starting at a random operation.
func cutOffs(t *testing.T, before *vfs.MemFS, change func(fs vfs.FS) error, look func(fs vfs.FS) (changed bool)) {
	t.Helper()
	left := [2]int{}
	for n := 1 + int(seeds.One(t)%8); ; n += 8 {
		rng := rand.New(rand.NewPCG(uint64(n), 3))
		mem := before.CrashClone(vfs.CrashCloneCfg{})
		var mu sync.Mutex
		var cut *vfs.MemFS
		count := n
		fs := faultfs.Wrap(mem, func(_, _ string) error {
			mu.Lock()
			defer mu.Unlock()
			count--
			if count == 0 {
				cut = mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(3) * 50, RNG: rng})
			}
			return nil
		})
		if err := change(fs); err != nil {
			t.Fatal(err)
		}
		d, err := openDir(memDir(fs))
		if err != nil {
			t.Fatal(err)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
		if cut == nil {
			if !look(mem) {
				t.Error("all is as before")
			}
			break
		}
		if look(cut) {
			left[1]++
		} else {
			left[0]++
		}
		if t.Failed() {
			t.Fatalf("the power was cut ahead of operation %d", n)
		}
	}
	if left[0] == 0 || left[1] == 0 {
		t.Errorf("%d cuts came before the decision and %d after it", left[0], left[1])
	}
}

// TestAdoptCutOff checks that a power failure leaves either the embedded store's directory or the
// replica's directory, with all records.
func TestAdoptCutOff(t *testing.T) {
	t.Parallel()
	mem := vfs.NewCrashableMem()
	options := func(fs vfs.FS) embedded.Options {
		return embedded.Options{Dir: "/data", FS: fs, Shards: 4, TailBytes: 4000, MinFreeBytes: -1, CacheBytes: 1 << 20}
	}
	s, err := embedded.Open(t.Context(), options(mem))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 3}, {Shard: 2, Epoch: 4}}); err != nil {
		t.Fatal(err)
	}
	for i := range 100 {
		value := fmt.Appendf(nil, "%0*d", 100, i)
		for _, v := range s.Commit(t.Context(), []storage.Batch{
			{Shard: 1, Epoch: 3, Records: []storage.Record{{Key: fmt.Append(nil, i%40), Value: value}}},
			{Shard: 2, Epoch: 4, Time: 5, Records: []storage.Record{{Key: fmt.Append(nil, i), Value: value}}},
		}) {
			if v.Status != storage.Done {
				t.Fatal(v)
			}
		}
	}
	want, cluster := everything(t, 4, s), s.Info().ClusterID
	if err := s.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	cutOffs(t, mem, func(fs vfs.FS) error { return memDir(fs).adopt(t.Context(), 7) }, func(fs vfs.FS) bool {
		s, err := embedded.Open(t.Context(), options(fs))
		if errors.Is(err, datadir.ErrForeign) && strings.Contains(err.Error(), "replicated") {
			checkDir(t, fs, identity{cluster, 7, 4}, want)
			return true
		}
		if err != nil {
			t.Error(err)
			return false
		}
		if got := everything(t, 4, s); !maps.Equal(got, want) {
			t.Errorf("%d records, want %d", len(got), len(want))
		}
		if err := s.Close(t.Context()); err != nil {
			t.Error(err)
		}
		return false
	})
}

// TestRecoverStore recovers a new store from one replica's directory. Even after a power failure,
// the directory must hold either the old replica or the new replica with all entries of the old
// log applied.
func TestRecoverStore(t *testing.T) {
	t.Parallel()
	id := identity{[16]byte{1}, 1, 4}
	h := newDirHardware(t, id, 1)
	s, err := open(h.open(t), Options{Patience: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := s.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 3}}); err != nil {
		t.Fatal(err)
	}
	for i := range 50 {
		b := storage.Batch{Shard: 1, Epoch: 3, Records: []storage.Record{{Key: fmt.Append(nil, i), Value: make([]byte, 3000)}}}
		if v := s.Commit(t.Context(), []storage.Batch{b})[0]; v.Status != storage.Done {
			t.Fatal(v)
		}
	}
	want := everything(t, 4, s)
	if err := s.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	next := identity{[16]byte{2}, 9, 4}
	if err := memDir(h.fs).recoverStore(t.Context(), next.member, id.cluster); !errors.Is(err, ErrFounding) {
		t.Errorf("under the same id: %v", err)
	}
	change := func(fs vfs.FS) error { return memDir(fs).recoverStore(t.Context(), next.member, next.cluster) }
	cutOffs(t, h.fs.CrashClone(vfs.CrashCloneCfg{}), change, func(fs vfs.FS) bool {
		f, err := datadir.Read(fs, "/data", storeName)
		if err != nil {
			t.Error(err)
			return false
		}
		if f.Member != next.member {
			if f.Member != id.member {
				t.Errorf("the directory is that of %d", f.Member)
			}
			d, err := openDir(memDir(fs))
			if err != nil {
				t.Error(err)
				return false
			}
			if err := errors.Join(applyLog(t.Context(), d), d.Close()); err != nil {
				t.Error(err)
			}
			return false
		}
		checkDir(t, fs, next, want)
		return true
	})
}

// TestDirectoryAfterPowerCuts checks that a dirDisk matches the in-memory model, even after power
// failures and file errors.
func TestDirectoryAfterPowerCuts(t *testing.T) {
	t.Parallel()
	for name, faults := range map[string]func(rng *rand.Rand) func(op, path string) error{
		"no faults": func(*rand.Rand) func(op, path string) error { return nil },
		"anywhere":  func(rng *rand.Rand) func(op, path string) error { return faults1in(60, rng) },
		"MANIFEST": func(rng *rand.Rand) func(op, path string) error {
			fail := faults1in(4, rng)
			return func(op, path string) error {
				if strings.Contains(path, "MANIFEST") {
					return fail(op, path)
				}
				return nil
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for seed := range seeds.Each(t, tier.Size(20, 40)) {
				if err := diskRun(seed, faults(rand.New(rand.NewPCG(seed, 10)))); err != nil {
					t.Fatalf("seed %d: %v", seed, err)
				}
			}
		})
	}
}
