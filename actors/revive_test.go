package actors_test

import (
	"runtime"
	"testing"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// TestEpochBeyond checks that the new epoch is higher than any epoch that the lost store can have
// reached, even if the same backup is restored twice or the backup comes from a store that was
// itself restored.
func TestEpochBeyond(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	start := time.Unix(1_800_000_000, 0)
	for _, test := range []struct {
		name string
		// The first duration is the epoch's lead over the clock at the time of the backup. The
		// second is how long the store ran after the backup.
		ahead, lived time.Duration
	}{
		{"a store that was started once", 0, time.Hour},
		{"one that was restored before", day, time.Hour},
		{"an old backup", 0, 1000 * day},
		{"a new machine, whose clock is late", 0, -day / 2},
	} {
		backup := uint64(start.Add(test.ahead).Unix())
		lost := max(backup, uint64(start.Add(test.lived).Unix())) + 100 // the lost store was restarted many times
		now := start.Add(test.lived + 200*time.Second)
		first := actors.EpochBeyond(backup, start, now)
		again := actors.EpochBeyond(backup, start, now.Add(200*time.Second))
		if first <= lost || again <= first+100 && test.lived > 0 || again >= 1<<32 {
			t.Errorf("%s: the lost one had %d, the restored %d, restored again %d", test.name, lost, first, again)
		}
	}
}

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
