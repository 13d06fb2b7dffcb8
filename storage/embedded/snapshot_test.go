package embedded_test

import (
	"context"
	"encoding/binary"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/embedded"
)

func inSnapshot(path string) bool { return strings.Contains(path, "/snapshot.tmp") }

// openSnapshot copies a snapshot, as a backup does, and opens the copy.
func (r *rig) openSnapshot(n *embedded.Snapshot) *embedded.Store {
	r.Helper()
	fs := vfs.NewMem()
	if ok, err := vfs.Clone(r.disk, fs, n.Dir, "/copy"); !ok || err != nil {
		r.Fatal(ok, err)
	}
	openFails(r.T, embedded.Options{Dir: "/copy", FS: fs}, embedded.ErrForeign)
	if err := fs.Rename("/copy/"+embedded.SnapshotFormat, "/copy/FORMAT"); err != nil {
		r.Fatal(err)
	}
	s, err := embedded.Open(r.Context(), embedded.Options{Dir: "/copy", FS: fs, CacheBytes: 1 << 20})
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { _ = s.Close(context.Background()) })
	return s
}

// balance returns the value of the key "balance" in a shard.
func balance(t *testing.T, s *embedded.Store, shard uint32) (n int64) {
	t.Helper()
	err := s.Read(t.Context(), shard, [][]byte{[]byte("balance")}, func(_ int, value []byte) {
		n = int64(binary.BigEndian.Uint64(value))
	})
	if err != nil {
		t.Fatal(err)
	}
	return n
}

// TestSnapshotIsOneCommit takes snapshots while commits move money between two shards and the
// store fails occasionally. Each snapshot must have the same total, and must include every commit
// acknowledged before the snapshot was taken.
func TestSnapshotIsOneCommit(t *testing.T) {
	t.Parallel()
	r := newRig(t, embedded.Options{TailBytes: 16 << 10})
	if raised, err := r.store.Raise(t.Context(), []storage.Raise{{Shard: 2, Epoch: 1}}); err != nil || !raised[0].OK {
		t.Fatal(raised, err)
	}
	var acknowledged atomic.Int64
	stop := make(chan struct{})
	var paying sync.WaitGroup
	paying.Go(func() {
		filler := make([]byte, 500)
		for n := int64(1); ; n++ {
			batches := make([]storage.Batch, 2)
			for i, value := range []int64{n, -n} {
				batches[i] = storage.Batch{Shard: uint32(1 + i), Epoch: 1, Records: []storage.Record{
					{Key: []byte("balance"), Value: binary.BigEndian.AppendUint64(nil, uint64(value))},
					{Key: binary.BigEndian.AppendUint64(nil, uint64(n%1000)), Value: filler},
				}}
			}
			verdicts := r.store.Commit(context.Background(), batches)
			if verdicts[0].Status != verdicts[1].Status {
				t.Errorf("verdicts differ: %+v", verdicts)
			}
			if verdicts[0].Status == storage.Done {
				acknowledged.Store(n)
			}
			select {
			case <-stop:
				return
			default:
			}
		}
	})
	defer func() { close(stop); paying.Wait() }()
	for i := range 20 {
		if i%5 == 4 {
			r.fs.set(once("sync", inJournal, errDisk))
		}
		before := acknowledged.Load()
		n, err := r.store.Snapshot(t.Context())
		for errors.Is(err, embedded.ErrBehind) { // the journal's next file could not be created
			n, err = r.store.Snapshot(t.Context())
		}
		if err != nil {
			t.Fatal(err)
		}
		if _, err := r.store.Snapshot(t.Context()); !errors.Is(err, embedded.ErrSnapshot) {
			t.Errorf("a second snapshot: %v", err)
		}
		s := r.openSnapshot(n)
		if plus, minus := balance(t, s, 1), balance(t, s, 2); plus != -minus || plus < before {
			t.Errorf("the snapshot has %d and %d, %d was acknowledged before it", plus, minus, before)
		}
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// TestSnapshotFails checks that file errors in a snapshot do not harm the store.
func TestSnapshotFails(t *testing.T) {
	t.Parallel()
	for _, op := range []string{"create", "write", "sync", "link", "rename", "mkdir"} {
		t.Run(op, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, embedded.Options{})
			r.must("a", "1")
			for n := 0; ; n++ { // fail the n-th operation of this type
				left, broken := n, false
				r.fs.set(func(o, path string) error {
					if o != op || !inSnapshot(path) {
						return nil
					}
					left--
					if left != -1 {
						return nil
					}
					broken = true
					return syscall.ENOSPC
				})
				snapshot, err := r.store.Snapshot(t.Context())
				r.fs.set(nil)
				if !broken {
					if n == 0 && op != "mkdir" && op != "rename" && op != "sync" || err != nil {
						t.Errorf("nothing failed at %d: %v", n, err)
					}
					_ = snapshot.Close()
					break
				}
				if op != "link" && !errors.Is(err, embedded.ErrDiskFull) { // a failed link falls back to a copy
					t.Errorf("%s %d: %v", op, n, err)
				}
				if err == nil {
					_ = snapshot.Close()
				}
				if v := r.commit("a", "2"); v.Status != storage.Done {
					t.Errorf("%s %d: a commit gets %+v", op, n, v)
				}
			}
			if _, err := r.disk.Stat("/data/snapshot.tmp"); err == nil {
				t.Error("the snapshot's directory is there still")
			}
		})
	}
}
