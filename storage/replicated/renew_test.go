//go:build system

package replicated

import (
	"errors"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
)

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
		of, err := InspectIn(vfs.Default, dirs[i])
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
		if f, err := InspectIn(vfs.Default, dirs[1]); err != nil || f.Member != id {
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
