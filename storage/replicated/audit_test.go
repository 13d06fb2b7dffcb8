package replicated

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern/storage"
)

// These limits are so small that nearly every commit causes a checkpoint and fills the window.
var tiny = Limits{
	TailBytes: 200, CacheBytes: 1, LogFileBytes: 1, LogKeepBytes: 1, InflightMessages: 1, InflightBytes: 1, AppendBytes: 100, ApplyBytes: 1,
}

// startDirs starts three founders, each with its own limits, on data directories in an in-memory
// file system. The stores use the disks that the given function returns.
func startDirs(t *testing.T, o Options, limits [3]Limits, wrap func(disk) disk) *trio {
	t.Helper()
	g := &trio{T: t, network: newNetwork()}
	for i, l := range limits {
		id := uint64(i) + 1
		o.Dir = "/data"
		o.FS = vfs.NewMem()
		o.MinFreeBytes = -1
		o.Logger = logger()
		o.Limits = l
		if err := Create(o, id, Founding{Cluster: [16]byte{1}, Shards: 4, Founders: []uint64{1, 2, 3}}); err != nil {
			t.Fatal(err)
		}
		d, err := openDir(o.dirOptions())
		if err != nil {
			t.Fatal(err)
		}
		g.stores = append(g.stores, g.network.open(t, wrap(d), o))
	}
	t.Cleanup(g.close)
	return g
}

func (g *trio) audit(i int) Audit {
	g.Helper()
	a, err := g.stores[i].Audit(g.Context())
	if err != nil {
		g.Fatal(err)
	}
	return a
}

// TestAudit checks that replicas have equal audits regardless of their limits, even after one
// replica has received a snapshot. The test also checks that changing a record or an epoch changes
// the digest.
func TestAudit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		g := startDirs(t, Options{}, [3]Limits{tiny, tiny, {TailBytes: 1000, LogKeepBytes: 1}}, func(d disk) disk { return d })
		leader, late, _ := g.roles()
		g.raise(leader, 1, 1)
		g.network.cut(g.id(late), true)
		for i := range 60 {
			if v := g.commit(leader, 1, 1, fmt.Sprint(i), "value"); v.Status != storage.Done {
				t.Fatal(v)
			}
		}
		if first, _ := g.stores[leader].disk.FirstIndex(); first < 10 {
			t.Errorf("the log begins at %d: the limits have no effect", first)
		}
		g.network.cut(g.id(late), false)
		var digests [][32]byte
		for _, change := range []func(){func() {}, func() { g.write(leader, 1) }, func() { g.raise(leader, 2, 1) }} {
			change()
			pass(10 * time.Second)
			want := g.audit(leader)
			if !slices.Equal(want.Stored.Voters, []uint64{1, 2, 3}) || slices.Contains(digests, want.Digest) {
				t.Errorf("the leader's audit is %+v, after the digests %x", want, digests)
			}
			digests = append(digests, want.Digest)
			for i := range g.stores {
				if got := g.audit(i); got.Applied != want.Applied || got.Digest != want.Digest || !got.Running.Equal(want.Stored) {
					t.Errorf("member %d has %+v, the leader has %+v", g.id(i), got, want)
				}
			}
		}
	})
}
