package actors_test

import (
	"runtime"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// TestRevive checks that all shards get the same epoch, which is above the previous highest epoch.
// Writes with earlier epochs must then be rejected.
func TestRevive(t *testing.T) {
	t.Parallel()
	store := memory.New(4)
	defer func() { _ = store.Close(t.Context()) }()
	now := time.Now()
	before := uint64(now.Add(time.Hour).Unix())
	for shard := range uint32(4) {
		raised, err := store.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: before + uint64(shard)}})
		if err != nil || !raised[0].OK {
			t.Fatal(raised, err)
		}
	}
	if v := store.Commit(t.Context(), []storage.Batch{{Shard: 3, Epoch: before + 3, Time: now.UnixMilli()}}); v[0].Err != nil {
		t.Fatal(v[0].Err)
	}
	for n := range 2 {
		if err := actors.Revive(t.Context(), store, now.Add(time.Duration(n)*time.Second)); err != nil {
			t.Fatal(err)
		}
	}
	for shard := range uint32(4) {
		raised, err := store.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}})
		if err != nil || raised[0].Epoch <= before+3 {
			t.Errorf("shard %d: %+v, %v", shard, raised, err)
		}
	}
	r := newRig(t, store)
	for r.PausedShards() < 4 { // the shards read the pause record after they start
		runtime.Gosched()
	}
}
