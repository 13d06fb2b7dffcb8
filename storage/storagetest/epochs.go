package storagetest

import (
	"sync"
	"sync/atomic"

	"github.com/quern-io/quern/storage"
)

func testInfo(f *fixture) {
	info := f.store.Info()
	if info.Name != f.target.Name || info.Durable != f.target.Durable || info.Shards != Shards {
		f.Errorf("Info = %+v, want the target's Name and Durable, and the suite's number of shards", info)
	}
	if info.ClusterID == [16]byte{} {
		f.Error("Info returned a zero ClusterID, want a non-zero one")
	}
}

func testRaiseAbove(f *fixture) {
	f.raise(1, 5)
	for _, epoch := range []uint64{0, 4, 5} {
		r := f.tryRaise(storage.Raise{Shard: 1, Epoch: epoch, Incarnation: [16]byte{9}})
		if r.OK || r.Epoch != 5 {
			f.Errorf("a raise from epoch 5 to %d returned %+v, want a refusal with epoch 5", epoch, r)
		}
	}
	// A raise without From cannot be repeated, even by the same process.
	if r := f.tryRaise(storage.Raise{Shard: 1, Epoch: 5, Incarnation: self}); r.OK {
		f.Errorf("a second raise to epoch 5 returned %+v, want a refusal", r)
	}
	f.raise(1, 6)
	f.raise(1, 1<<63+1)
	if r := f.tryRaise(storage.Raise{Shard: 1, Epoch: 7, Incarnation: self}); r.OK || r.Epoch != 1<<63+1 {
		f.Errorf("a raise from epoch 1<<63+1 to 7 returned %+v, want a refusal with epoch 1<<63+1", r)
	}
}

func testRaiseCompareAndSet(f *fixture) {
	other := [16]byte{9}
	f.raise(2, 5)
	steps := []struct {
		why   string
		raise storage.Raise
		ok    bool
		epoch uint64
	}{
		{"From is below the current epoch", storage.Raise{From: 4, Epoch: 6, Incarnation: self}, false, 5},
		{"From is above the current epoch", storage.Raise{From: 6, Epoch: 7, Incarnation: self}, false, 5},
		{"the new epoch equals the current epoch", storage.Raise{From: 5, Epoch: 5, Incarnation: other}, false, 5},
		{"the new epoch is below the current epoch", storage.Raise{From: 5, Epoch: 4, Incarnation: self}, false, 5},
		{"From matches the current epoch", storage.Raise{From: 5, Epoch: 6, Incarnation: self}, true, 6},
		{"retry by the same incarnation", storage.Raise{From: 5, Epoch: 6, Incarnation: self}, true, 6},
		{"same request by another incarnation", storage.Raise{From: 5, Epoch: 6, Incarnation: other}, false, 6},
		{"another incarnation takes over", storage.Raise{From: 6, Epoch: 9, Incarnation: other}, true, 9},
		{"From is stale after the takeover", storage.Raise{From: 6, Epoch: 7, Incarnation: self}, false, 9},
		{"another incarnation has already raised to this epoch", storage.Raise{From: 6, Epoch: 9, Incarnation: self}, false, 9},
	}
	for _, s := range steps {
		s.raise.Shard = 2
		if r := f.tryRaise(s.raise); r.OK != s.ok || r.Epoch != s.epoch {
			f.Errorf("%s: Raise(%+v) = %+v, want OK %v and epoch %d", s.why, s.raise, r, s.ok, s.epoch)
		}
	}
}

// expected returns want, but without Previous if the store may omit that and has done so.
func (f *fixture) expected(got, want storage.Raised) storage.Raised {
	if _, shared := f.store.(storage.Witness); !shared && got.Previous == 0 {
		want.Previous = 0
	}
	return want
}

func testRaiseMany(f *fixture) {
	f.raise(3, 7)
	requests := make([]storage.Raise, Shards)
	for i := range requests {
		// The requests are deliberately not sorted by shard.
		requests[i] = storage.Raise{Shard: uint32(Shards - 1 - i), Epoch: 5, Incarnation: self}
	}
	raised, err := f.store.Raise(f.ctx, requests)
	if err != nil || len(raised) != Shards {
		f.Fatalf("Raise = %+v, %v; want one result per shard", raised, err)
	}
	for i, r := range raised {
		want := storage.Raised{OK: true, Epoch: 5}
		if requests[i].Shard == 3 {
			want = storage.Raised{Epoch: 7, Previous: 7}
		}
		if r != f.expected(r, want) {
			f.Errorf("the raise of shard %d returned %+v, want %+v", requests[i].Shard, r, want)
		}
	}
	if raised, err := f.store.Raise(f.ctx, nil); err != nil || len(raised) != 0 {
		f.Errorf("Raise with no requests = %+v, %v; want no results and no error", raised, err)
	}
}

func testRaiseUnknownShard(f *fixture) {
	_, err := f.store.Raise(f.ctx, []storage.Raise{{Shard: 0, Epoch: 3}, {Shard: Shards, Epoch: 3}})
	if err == nil {
		f.Error("Raise of an out-of-range shard succeeded, want an error")
	}
	if err := f.store.Read(f.ctx, Shards, [][]byte{[]byte("k")}, func(int, []byte) {}); err == nil {
		f.Error("Read of an out-of-range shard succeeded, want an error")
	}
	for _, d := range f.directions() {
		if err := d.scan(f.ctx, Shards, nil, nil, func(_, _ []byte) bool { return true }); err == nil {
			f.Errorf("%s of an out-of-range shard succeeded, want an error", d.name)
		}
	}
	f.raise(0, 4)
	f.wantVerdicts(f.store.Commit(f.ctx, []storage.Batch{
		{Shard: 0, Epoch: 4, Records: []storage.Record{set("k", "v")}},
		{Shard: Shards, Epoch: 4, Records: []storage.Record{set("k", "v")}},
	}), storage.Done, storage.Refused)
}

func testTime(f *fixture) {
	f.raise(1, 1)
	if v := f.tryCommit(storage.Batch{Shard: 1, Epoch: 1, Time: 1234, Records: []storage.Record{set("k", "v")}}); v.Err != nil {
		f.Fatal(v.Err)
	}
	if r := f.tryRaise(storage.Raise{Shard: 1, Epoch: 2, Incarnation: self}); !r.OK || r.Time != 1234 {
		f.Errorf("Raise returned %+v after a commit at time 1234, want OK with that time", r)
	}
	if v := f.tryCommit(storage.Batch{Shard: 1, Epoch: 1, Time: 9999, Records: []storage.Record{set("k", "v")}}); v.Status != storage.Fenced {
		f.Errorf("a commit with a stale epoch returned %+v, want Fenced", v)
	}
	if r := f.tryRaise(storage.Raise{Shard: 1, Epoch: 2, Incarnation: self}); r.OK || r.Time != 1234 {
		f.Errorf("a repeated raise returned %+v after a fenced commit at time 9999, want a refusal with time 1234", r)
	}
	if r := f.tryRaise(storage.Raise{Shard: 2, Epoch: 1, Incarnation: self}); r.Time != 0 {
		f.Errorf("the raise of a shard without commits returned %+v, want time 0", r)
	}
}

// testConcurrentRaise raises one shard from many goroutines. For each epoch, at most one raise may
// succeed.
func testConcurrentRaise(f *fixture) {
	const callers, epochs = 8, 20
	var wins [epochs + 1]atomic.Int32
	var wg sync.WaitGroup
	for caller := range callers {
		wg.Go(func() {
			for epoch := uint64(1); epoch <= epochs; epoch++ {
				raised, err := f.store.Raise(f.ctx, []storage.Raise{{Shard: 4, Epoch: epoch, Incarnation: [16]byte{byte(caller + 1)}}})
				if err != nil {
					f.Errorf("raise: %v", err)
					return
				}
				if raised[0].OK {
					wins[epoch].Add(1)
				} else if raised[0].Epoch < epoch {
					f.Errorf("a raise to epoch %d was refused although the shard is only at epoch %d, want it to succeed", epoch, raised[0].Epoch)
				}
			}
		})
	}
	wg.Wait()
	for epoch := 1; epoch <= epochs; epoch++ {
		if n := wins[epoch].Load(); n > 1 {
			f.Errorf("the raise to epoch %d succeeded %d times, want at most once", epoch, n)
		}
	}
	if wins[epochs].Load() != 1 {
		f.Errorf("the raise to the last epoch succeeded %d times, want exactly once", wins[epochs].Load())
	}
}
