package faultstore_test

import (
	"testing"
	"testing/synctest"

	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
	"github.com/quern-io/quern/storage/storagetest"
)

func TestConformance(t *testing.T) {
	open := func(testing.TB) storage.Store { return faultstore.Wrap(memory.New(storagetest.Shards)) }
	storagetest.Run(t, storagetest.Target{
		Name:  "memory",
		New:   func(testing.TB) func(testing.TB) storage.Store { return open },
		Steps: 100,
	})
}

// raised returns a store whose shards have epoch 1, and a batch for each shard.
func raised(t *testing.T, shards uint32) (store *faultstore.Store, batches []storage.Batch) {
	t.Helper()
	store = faultstore.Durable(shards)
	for shard := range shards {
		if _, err := store.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 1}}); err != nil {
			t.Fatal(err)
		}
		batches = append(batches, storage.Batch{Shard: shard, Epoch: 1, Records: []storage.Record{{Key: []byte("k")}}})
	}
	return store, batches
}

func stored(t *testing.T, store storage.Store, shard uint32) (found bool) {
	t.Helper()
	if err := store.Read(t.Context(), shard, [][]byte{[]byte("k")}, func(int, []byte) { found = true }); err != nil {
		t.Fatal(err)
	}
	return found
}

func TestRule(t *testing.T) {
	type outcome struct {
		status  storage.Status
		written bool
	}
	tests := []struct {
		epoch      uint64
		rule, want outcome
	}{
		{1, outcome{storage.Refused, false}, outcome{storage.Refused, false}},
		{1, outcome{storage.Unclear, true}, outcome{storage.Unclear, true}},
		{1, outcome{storage.Done, false}, outcome{storage.Done, false}},
		{1, outcome{storage.Done, true}, outcome{storage.Done, true}},
		{2, outcome{storage.Done, true}, outcome{storage.Fenced, false}},
	}
	store, batches := raised(t, uint32(len(tests)))
	for i, tt := range tests {
		batches[i].Epoch = tt.epoch
	}
	store.OnBatch(func(b storage.Batch) (storage.Status, bool) {
		return tests[b.Shard].rule.status, tests[b.Shard].rule.written
	})
	for i, verdict := range store.Commit(t.Context(), batches) {
		if got := (outcome{verdict.Status, stored(t, store, uint32(i))}); got != tests[i].want {
			t.Errorf("batch %d: got %+v, want %+v", i, got, tests[i].want)
		}
	}
}

func TestHoldCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, batches := raised(t, 1)
		store.OnCommit(faultstore.Refuse)
		store.OnCommit(nil)
		release := store.HoldCommits()
		go store.Commit(t.Context(), batches)
		synctest.Wait()
		if stored(t, store, 0) {
			t.Error("a held commit is written")
		}
		release()
		synctest.Wait()
		if !stored(t, store, 0) {
			t.Error("a released commit is not written")
		}
	})
}

func TestWitness(t *testing.T) {
	store, _ := raised(t, 2)
	got := faultstore.Witness{Store: store}.Confirm(t.Context(), []storage.ShardEpoch{{Shard: 0, Epoch: 1}, {Shard: 1, Epoch: 2}})
	if got[0].Status != storage.Done || got[1].Status != storage.Fenced {
		t.Errorf("got %v, want Done and Fenced", got)
	}
}
