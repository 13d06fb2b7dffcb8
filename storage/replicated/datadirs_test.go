package replicated

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/internal/test/rig/tier"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/storagetest"
)

// dirHardware is a replica's directory on a disk that loses none, half or all of its unsynced data
// in a crash.
type dirHardware struct {
	fs  *vfs.MemFS
	rng *rand.Rand
}

func newDirHardware(tb testing.TB, id identity, voters ...uint64) *dirHardware {
	tb.Helper()
	h := &dirHardware{vfs.NewCrashableMem(), rand.New(rand.NewPCG(id.member, 1))}
	if err := createDir(h.options(), id, voters...); err != nil {
		tb.Fatal(err)
	}
	return h
}

func (h *dirHardware) options() dirOptions {
	return dirOptions{dir: "/data", fs: h.fs, tailBytes: 64 << 10, cacheBytes: 1 << 20, minFreeBytes: -1, log: logger(), orders: storagetest.Orders()}
}

func (h *dirHardware) open(tb testing.TB) disk {
	tb.Helper()
	d, err := openDir(h.options())
	if err != nil {
		tb.Fatal(err)
	}
	return d
}

func (h *dirHardware) crash() {
	h.fs = h.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: h.rng.IntN(3) * 50, RNG: h.rng})
}

// TestAllDirectoriesKilled is like TestAllKilled, but uses data directories.
func TestAllDirectoriesKilled(t *testing.T) {
	t.Parallel()
	killAll(t, founders(t, 3, true), tier.Size(4, 20))
}

// TestDirectoriesFilled checks that two replicas catch up through snapshots while commits
// continue. One replica needs entries that the log has dropped, and the other has lost its
// directory.
func TestDirectoriesFilled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testDirectoriesFilled)
}

func testDirectoriesFilled(t *testing.T) {
	n := newNetwork()
	voters := []uint64{1, 2, 3}
	hardware, stores := map[uint64]*dirHardware{}, map[uint64]*Store{}
	start := func(id uint64) {
		stores[id] = n.open(t, hardware[id].open(t), Options{Logger: logger(), Tick: 20 * time.Millisecond, Patience: time.Minute})
	}
	stop := func(id uint64) {
		if err := stores[id].Close(t.Context()); err != nil {
			t.Error(err)
		}
		delete(stores, id)
	}
	for _, id := range voters {
		hardware[id] = newDirHardware(t, identity{[16]byte{1}, id, storagetest.Shards}, voters...)
		start(id)
	}
	if r, err := stores[1].Raise(t.Context(), []storage.Raise{{Shard: 1, Epoch: 1}}); err != nil || !r[0].OK {
		t.Fatal(r, err)
	}
	round := 0
	fill := func(commits int) {
		t.Helper()
		for range commits {
			round++
			value := bytes.Repeat([]byte{byte(round)}, 4<<10)
			var records []storage.Record
			for i := range 16 {
				records = append(records, storage.Record{Key: fmt.Append(nil, round%20, "/", i), Value: value})
			}
			if v := stores[1].Commit(t.Context(), []storage.Batch{{Shard: 1, Epoch: 1, Records: records}})[0]; v.Status != storage.Done {
				t.Fatal(v)
			}
		}
	}
	// This function compares a replica's copy with the latest commits.
	same := func(id uint64) {
		t.Helper()
		if err := stores[id].Ready(t.Context()); err != nil {
			t.Fatal(err)
		}
		found := 0
		err := stores[id].Scan(t.Context(), 1, nil, nil, func(key, value []byte) bool {
			found++
			at, _, _ := strings.Cut(string(key), "/")
			k, _ := strconv.Atoi(at)
			want := byte(round - (round-k)%20)
			if len(value) != 4<<10 || value[0] != want || value[4095] != want {
				t.Errorf("member %d: key %s has %d, want %d", id, key, value[0], want)
			}
			return true
		})
		if err != nil || found != 20*16 {
			t.Errorf("member %d has %d records, %v", id, found, err)
		}
	}
	fill(40)
	stop(3)
	fill(60)
	start(3)
	fill(20)
	same(3)

	stop(2)
	hardware[4] = newDirHardware(t, identity{[16]byte{1}, 4, storagetest.Shards})
	start(4)
	for _, s := range stores {
		s.SetMembers([]uint64{1, 3, 4})
	}
	fill(20)
	same(4)
	for id := range stores {
		stop(id)
	}
	n.serving.Wait()
}

// TestCreate creates a store through the exported API, and opens it twice.
func TestCreate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, testCreate)
}

func testCreate(t *testing.T) {
	f := Founding{Cluster: [16]byte{1}, Shards: 4, Founders: []uint64{11, 12, 13}}
	for _, wrong := range []struct {
		member uint64
		Founding
	}{{0, f}, {14, f}, {11, Founding{Shards: 3, Founders: f.Founders}}, {11, Founding{Founders: f.Founders}}} {
		if err := Create(Options{Dir: t.TempDir()}, wrong.member, wrong.Founding); !errors.Is(err, ErrFounding) {
			t.Errorf("member %d of %+v: %v", wrong.member, wrong.Founding, err)
		}
	}
	dirs := map[uint64]string{}
	for _, id := range f.Founders {
		dirs[id] = t.TempDir()
		if err := Create(Options{Dir: dirs[id]}, id, f); err != nil {
			t.Fatal(err)
		}
		if err := Create(Options{Dir: dirs[id]}, id, f); err == nil {
			t.Error("a directory was made twice")
		}
	}
	for epoch := uint64(1); epoch <= 2; epoch++ {
		n := newNetwork()
		m := members{network: n}
		for _, id := range f.Founders {
			s, err := Open(Options{Dir: dirs[id], Dial: n.dialer(id), Logger: logger(), Tick: 20 * time.Millisecond, Patience: time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			n.add(s)
			m.all = append(m.all, s)
		}
		for i, s := range m.all {
			shard := uint32(i)
			if r, err := s.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: epoch}}); err != nil || !r[0].OK {
				t.Errorf("raise: %+v, %v", r, err)
			}
			found := 0
			if err := s.Scan(t.Context(), shard, nil, nil, func(_, _ []byte) bool { found++; return true }); err != nil || found != int(epoch-1) {
				t.Errorf("epoch %d: %d records, %v", epoch, found, err)
			}
			b := storage.Batch{Shard: shard, Epoch: epoch, Records: []storage.Record{{Key: fmt.Append(nil, epoch)}}}
			if v := s.Commit(t.Context(), []storage.Batch{b})[0]; v.Status != storage.Done {
				t.Errorf("commit: %+v", v)
			}
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
}
