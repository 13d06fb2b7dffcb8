package replicated

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
	"github.com/quern-io/quern/storage/internal/datadir"
	"github.com/quern-io/quern/storage/internal/states"
)

// scannedDisk gives a disk the Scan method of a store.
type scannedDisk struct{ disk }

func (d scannedDisk) Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error {
	return d.disk.Scan(ctx, states.Range{Shard: shard, From: from, To: to}, yield)
}

// This helper returns all records of a store or a disk, by shard and key.
func everything(t *testing.T, shards uint32, in interface {
	Scan(ctx context.Context, shard uint32, from, to []byte, yield func(key, value []byte) bool) error
},
) map[string]string {
	t.Helper()
	all := map[string]string{}
	for shard := range shards {
		if err := in.Scan(t.Context(), shard, nil, nil, func(key, value []byte) bool {
			all[fmt.Sprint(shard, "/", string(key))] = string(value)
			return true
		}); err != nil {
			t.Fatal(err)
		}
	}
	return all
}

// cutOffs converts a directory and opens the result, cutting the power before one of the file
// operations. The second callback then reports whether the old or the new directory remains.
// cutOffs repeats these steps for every eighth operation, starting at a random operation.
func cutOffs(t *testing.T, before *vfs.MemFS, change func(fs vfs.FS) error, look func(fs vfs.FS) (changed bool)) {
	t.Helper()
	left := [2]int{}
	for n := 1 + rand.IntN(8); ; n += 8 {
		rng := rand.New(rand.NewPCG(uint64(n), 3))
		mem := before.CrashClone(vfs.CrashCloneCfg{})
		var mu sync.Mutex
		var cut *vfs.MemFS
		count := n
		fs := faultfs.Wrap(mem, func(_, _ string) error {
			mu.Lock()
			defer mu.Unlock()
			if count--; count == 0 {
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

func memDir(fs vfs.FS) dirOptions {
	return dirOptions{dir: "/data", fs: fs, minFreeBytes: -1, cacheBytes: 1 << 20, log: logger()}
}

// checkDir opens a replica's directory and compares its contents with want.
func checkDir(t *testing.T, fs vfs.FS, id identity, want map[string]string) {
	t.Helper()
	for range 2 { // the first opening completes the interrupted change
		d, err := openDir(memDir(fs))
		if err != nil {
			t.Error(err)
			return
		}
		if got := everything(t, id.shards, scannedDisk{d}); d.id != id || !maps.Equal(got, want) {
			t.Errorf("member %+v has %d records, want %+v and %d", d.id, len(got), id, len(want))
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
	names, err := fs.List("/data")
	if slices.Sort(names); err != nil || strings.Join(names, " ") != "FORMAT LOCK log states" {
		t.Errorf("the directory has %s, %v", names, err)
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

// TestAdoptReleased checks that a directory written by a released version becomes a replica's
// directory with all of its records.
func TestAdoptReleased(t *testing.T) {
	t.Parallel()
	for _, end := range []string{"stopped", "killed"} {
		var dirs [2]string
		for i := range dirs {
			dirs[i] = t.TempDir()
			tar(t, "-xzf", "../../internal/test/compat/testdata/releases/f27e645/embedded-"+end+".tar.gz", "-C", dirs[i])
		}
		s, err := embedded.Open(t.Context(), embedded.Options{Dir: dirs[0]})
		if err != nil {
			t.Fatal(err)
		}
		info := s.Info()
		want := everything(t, info.Shards, s)
		if err := s.Close(t.Context()); err != nil {
			t.Error(err)
		}
		if f, err := Inspect(dirs[1]); err != nil || f != (Folder{"embedded", info.ClusterID, info.Shards, 0}) {
			t.Errorf("before: %+v, %v", f, err)
		}
		if err := Adopt(t.Context(), Options{Dir: dirs[1]}, 7); err != nil {
			t.Fatal(err)
		}
		if f, err := Inspect(dirs[1]); err != nil || f != (Folder{"replicated", info.ClusterID, info.Shards, 7}) {
			t.Errorf("after: %+v, %v", f, err)
		}
		m, err := Open(Options{Dir: dirs[1], Logger: logger()})
		if err != nil {
			t.Fatal(err)
		}
		if got := everything(t, info.Shards, m); len(want) == 0 || !maps.Equal(got, want) {
			t.Errorf("%s: %d records, want %d", end, len(got), len(want))
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

// TestRecoverStore recovers a new store from one replica's directory. Even after a power failure,
// the directory must hold either the old replica or the new replica with all entries of the old
// log applied.
func TestRecoverStore(t *testing.T) {
	t.Parallel()
	id := identity{[16]byte{1}, 1, 4}
	h := newDirHardware(t, id, 1)
	s, err := open(h.open(t), Options{})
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

// TestRenewed hands a directory over to a new replica, which must receive the data from the other
// replicas.
func TestRenewed(t *testing.T) {
	t.Parallel()
	f := Founding{Cluster: [16]byte{1}, Shards: 4}
	n := newNetwork()
	n.tcp = true
	dirs := []string{t.TempDir(), t.TempDir()}
	start := func(i int) *Store {
		t.Helper()
		of, err := Inspect(dirs[i])
		if err != nil {
			t.Fatal(err)
		}
		s, err := Open(Options{Dir: dirs[i], Dial: n.dialer(of.Member), Logger: logger(), Tick: 20 * time.Millisecond, Patience: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		n.add(s)
		return s
	}
	if err := errors.Join(Create(Options{Dir: dirs[0]}, 1, Founding{f.Cluster, f.Shards, []uint64{1}}), Create(Options{Dir: dirs[1]}, 2, f)); err != nil {
		t.Fatal(err)
	}
	first, second := start(0), start(1)
	first.SetMembers([]uint64{1, 2})
	if _, err := first.Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 1}}); err != nil {
		t.Fatal(err)
	}
	b := storage.Batch{Shard: 1, Epoch: 1, Records: []storage.Record{{Key: []byte("k"), Value: []byte("v")}}}
	if v := first.Commit(t.Context(), []storage.Batch{b})[0]; v.Status != storage.Done {
		t.Fatal(v)
	}
	for id := uint64(2); id < 5; id++ {
		if err := second.Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := everything(t, 4, second); got["1/k"] != "v" {
			t.Errorf("member %d has %v", second.Member(), got)
		}
		n.cut(1, true)
		if _, err := second.Renew(t.Context(), id+1, []uint64{1}); !errors.Is(err, ErrNoMajority) {
			t.Fatalf("without the others: %v", err)
		}
		if f, err := Inspect(dirs[1]); err != nil || f.Member != id {
			t.Errorf("the directory was not kept: %+v, %v", f, err)
		}
		n.cut(1, false)
		var err error
		if second, err = second.Renew(t.Context(), id+1, []uint64{1}); err != nil {
			t.Fatal(err)
		}
		n.add(second)
		first.SetMembers([]uint64{1, id + 1})
	}
	if err := errors.Join(first.Close(t.Context()), second.Close(t.Context())); err != nil {
		t.Error(err)
	}
	n.serving.Wait()
}

// TestRenewNeedsMajority checks that a replica's data is not deleted merely because another
// replica responds.
func TestRenewNeedsMajority(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := members{network: newNetwork()}
		for _, d := range newDisks(3, 4)[:2] {
			m.all = append(m.all, m.network.open(t, d, Options{Dir: t.TempDir(), Logger: logger()}))
		}
		if err := m.all[1].Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		if _, err := m.all[0].Renew(t.Context(), 4, []uint64{2, 3}); !errors.Is(err, ErrNoMajority) {
			t.Errorf("with one of three left: %v", err)
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
