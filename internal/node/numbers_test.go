package node_test

import (
	"testing"
	"time"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/testnode"
	"github.com/quern-io/quern/keyspace"
	"github.com/quern-io/quern/storage"
)

// versions writes a map entry in each shard, and returns the versions. Each must be above the given one.
func (w *members) versions(p *testnode.Process, above [4]uint64) (versions [4]uint64) {
	w.Helper()
	for shard := range versions {
		var err error
		versions[shard], err = handles.NewMapEntry(p, keyOfShard(uint32(shard))).Put(w.Context(), nil, handles.PutOptions{})
		if err != nil || versions[shard] <= above[shard] {
			w.Fatalf("shard %d: version %#x follows %#x: %v", shard, versions[shard], above[shard], err)
		}
	}
	return versions
}

// keyOfShard returns a key that belongs to one of four shards.
func keyOfShard(shard uint32) string {
	key := "k"
	for keyspace.Shard(key, 4) != shard {
		key += "k"
	}
	return key
}

// TestOldShardsMove uses up epochs faster than the clock advances, and then kills an owner.
func TestOldShardsMove(t *testing.T) {
	t.Parallel()
	for _, store := range []string{node.StoreMemory, node.StoreReplicated} {
		inMembers(t, store, func(w *members) {
			all := w.openAll("", "", "")
			last := w.versions(all[0], [4]uint64{})
			began := time.Now()
			for range 40 {
				for _, p := range all {
					p.Age(1)
				}
				last = w.versions(all[0], last)
				w.pass(10 * time.Millisecond)
			}
			if took := time.Since(began); took > 5*time.Second {
				w.Errorf("%s: 40 epochs took %v", store, took)
			}
			all[1].Kill()
			w.pass(10 * time.Second)
			w.versions(all[0], last)
		})
	}
}

// TestLeaveWhileEpochsRise checks that in-memory states move even if their shards raise the epochs that were offered.
func TestLeaveWhileEpochsRise(t *testing.T) {
	t.Parallel()
	for delay := time.Duration(0); delay < 30*time.Millisecond; delay += 2 * time.Millisecond {
		inMembers(t, node.StoreMemory, func(w *members) {
			all := w.openAll("", "")
			versions := w.versions(all[0], [4]uint64{})
			time.AfterFunc(delay, func() { all[1].Age(0) })
			if err := all[1].Close(w.Context()); err != nil {
				w.Fatal(err)
			}
			for shard, want := range versions {
				got, err := handles.NewMapEntry(all[0], keyOfShard(uint32(shard))).Get(w.Context())
				if err != nil || got.Version != want {
					w.Errorf("raised after %v: shard %d has version %#x, want %#x: %v", delay, shard, got.Version, want, err)
				}
			}
		})
	}
}

// TestTakeoverFromAnEarlierRelease opens a store that was restored a month ago. Since then, an earlier release has
// issued the numbers of 100 epochs without raising any.
func TestTakeoverFromAnEarlierRelease(t *testing.T) {
	t.Parallel()
	for _, standalone := range []bool{false, true} {
		inMembers(t, node.StoreMemory, func(w *members) {
			w.shared = faultstore.Witness{Store: faultstore.Durable(4)}
			if standalone {
				w.adjust = func(c *node.Config) { c.Cluster = "" }
			}
			epoch := uint64(time.Now().AddDate(0, 0, 70).Unix())
			var issued [4]uint64
			for shard := range issued {
				if _, err := w.shared.Raise(w.Context(), []storage.Raise{{Shard: uint32(shard), Epoch: epoch}}); err != nil {
					w.Fatal(err)
				}
				issued[shard] = (epoch + 100) << 32
			}
			w.versions(w.openAll("")[0], issued)
		})
	}
}
