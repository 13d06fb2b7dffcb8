package storagetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/storage"
)

func testCommitAndRead(f *fixture) {
	f.raise(1, 1)
	f.commit(1, 1, set("a", "1"), set("b", "2"), set("empty", ""))
	f.want("read", f.read(1, "a", "b", "c", "empty"), map[string]string{"a": "1", "b": "2", "empty": ""})
	f.commit(1, 1, set("a", "3"), del("b"), del("never"))
	f.want("read", f.read(1, "b", "a", "empty"), map[string]string{"a": "3", "empty": ""})
	f.commit(1, 1, set("b", "back"))
	f.want("scan", f.scan(1, "", ""), map[string]string{"a": "3", "b": "back", "empty": ""})
}

func testCommitOrder(f *fixture) {
	f.raise(1, 1)
	f.commit(1, 1, set("k", "1"), set("k", "2"), set("gone", "1"), del("gone"), del("back"), set("back", "2"))
	f.want("scan", f.scan(1, "", ""), map[string]string{"k": "2", "back": "2"})
}

func testCommitKeepsNoReference(f *fixture) {
	f.raise(1, 1)
	key, value := []byte("key"), []byte("value")
	records := []storage.Record{{Key: key, Value: value}}
	f.commit(1, 1, records...)
	copy(key, "xxx")
	copy(value, "yyyyy")
	records[0] = set("other", "other")
	f.want("scan", f.scan(1, "", ""), map[string]string{"key": "value"})
}

func testCommitOpaqueBytes(f *fixture) {
	f.raise(1, 1)
	want := map[string]string{}
	var records []storage.Record
	for _, key := range []string{"\x00", "a\x00", "a\x00b", "a", "\xff", "\xff\xff", "\xfe\xff", "日本", "\x80", strings.Repeat("k", 512)} {
		want[key] = "\x00" + key + "\xff"
		records = append(records, set(key, want[key]))
	}
	f.commit(1, 1, records...)
	f.want("scan", f.scan(1, "", ""), want)
	keys := make([]string, 0, len(want))
	for key := range want {
		keys = append(keys, key)
	}
	f.want("read", f.read(1, keys...), want)
}

func testCommitFenced(f *fixture) {
	// A shard whose epoch was never raised accepts no commits.
	for _, epoch := range []uint64{0, 1} {
		if v := f.tryCommit(storage.Batch{Shard: 5, Epoch: epoch, Records: []storage.Record{set("k", "0")}}); v.Status != storage.Fenced || v.Err == nil {
			f.Errorf("a commit with epoch %d to a shard that was never raised returned %+v, want Fenced with an error", epoch, v)
		}
	}
	f.raise(5, 10)
	f.commit(5, 10, set("k", "1"))
	for _, epoch := range []uint64{0, 9, 11} {
		if v := f.tryCommit(storage.Batch{Shard: 5, Epoch: epoch, Records: []storage.Record{set("k", "2"), set("l", "2")}}); v.Status != storage.Fenced || v.Err == nil {
			f.Errorf("a commit with epoch %d to a shard at epoch 10 returned %+v, want Fenced with an error", epoch, v)
		}
	}
	f.raise(5, 12)
	if v := f.tryCommit(storage.Batch{Shard: 5, Epoch: 10, Records: []storage.Record{set("k", "3")}}); v.Status != storage.Fenced {
		f.Errorf("a commit with epoch 10 after a raise to 12 returned %+v, want Fenced", v)
	}
	f.want("scan", f.scan(5, "", ""), map[string]string{"k": "1"})
	f.commit(5, 12, set("k", "4"))
	f.want("scan", f.scan(5, "", ""), map[string]string{"k": "4"})
}

func testVerdictsAreIndependent(f *fixture) {
	for shard := range uint32(Shards) {
		f.raise(shard, 3)
	}
	var batches []storage.Batch
	var want []storage.Status
	for shard := uint32(Shards); shard > 0; shard-- {
		b := storage.Batch{Shard: shard - 1, Epoch: 3, Records: []storage.Record{set("k", fmt.Sprint(shard-1))}}
		status := storage.Done
		if b.Shard%2 == 1 {
			b.Epoch, status = 2, storage.Fenced
		}
		batches, want = append(batches, b), append(want, status)
	}
	f.wantVerdicts(f.store.Commit(f.ctx, batches), want...)
	for shard := range uint32(Shards) {
		records := map[string]string{}
		if shard%2 == 0 {
			records["k"] = fmt.Sprint(shard)
		}
		f.want(fmt.Sprintf("shard %d", shard), f.scan(shard, "", ""), records)
	}
}

func testCommitEmpty(f *fixture) {
	if v := f.store.Commit(f.ctx, nil); len(v) != 0 {
		f.Errorf("Commit with no batches returned %+v, want no verdicts", v)
	}
	f.raise(1, 1)
	if v := f.tryCommit(storage.Batch{Shard: 1, Epoch: 1, Time: 77}); v.Status != storage.Done {
		f.Errorf("a commit without records returned %+v, want Done", v)
	}
	if r := f.tryRaise(storage.Raise{Shard: 1, Epoch: 2, Incarnation: self}); r.Time != 77 {
		f.Errorf("Raise returned %+v after a commit without records, want that commit's time, 77", r)
	}
}

func testCommitLarge(f *fixture) {
	f.raise(1, 1)
	f.raise(2, 1)
	// Commit many values of the largest size that a store must support, and many small values.
	big := strings.Repeat("v", 64<<10)
	want := map[string]string{}
	var large, small []storage.Record
	for i := range 32 {
		want[name(i)] = big
		large = append(large, set(name(i), big))
	}
	for i := range 5000 {
		small = append(small, set(name(i), "x"))
	}
	f.wantVerdicts(f.store.Commit(f.ctx, []storage.Batch{
		{Shard: 1, Epoch: 1, Records: large},
		{Shard: 2, Epoch: 1, Records: small},
	}), storage.Done, storage.Done)
	f.want("scan", f.scan(1, "", ""), want)
	if n := len(f.scan(2, "", "")); n != 5000 {
		f.Errorf("the scan returned %d records, want 5000", n)
	}
}

func testReadMissing(f *fixture) {
	f.want("read", f.read(1, "a", ""), nil)
	f.want("read", f.read(1), nil)
	f.want("scan", f.scan(1, "", ""), nil)
	f.raise(1, 1)
	f.commit(1, 1, set("b", "1"))
	f.want("read", f.read(1, "a", "c", "bb", ""), nil)
}

func testShardsAreApart(f *fixture) {
	for shard := range uint32(Shards) {
		f.raise(shard, 1)
		f.commit(shard, 1, set("same", fmt.Sprint(shard)), set(fmt.Sprint("own", shard), "x"))
	}
	for shard := range uint32(Shards) {
		f.want("scan", f.scan(shard, "", ""), map[string]string{"same": fmt.Sprint(shard), fmt.Sprint("own", shard): "x"})
	}
	f.commit(3, 1, del("same"))
	f.want("read", f.read(3, "same"), nil)
	f.want("read", f.read(4, "same"), map[string]string{"same": "4"})
}

func testContext(f *fixture) {
	f.raise(1, 1)
	ctx, cancel := context.WithCancel(f.ctx)
	cancel()
	if err := f.store.Read(ctx, 1, [][]byte{[]byte("k")}, func(int, []byte) {}); !errors.Is(err, context.Canceled) {
		f.Errorf("Read with a canceled context returned %v, want context.Canceled", err)
	}
	for _, d := range f.directions() {
		if err := d.scan(ctx, 1, nil, nil, func(_, _ []byte) bool { return true }); !errors.Is(err, context.Canceled) {
			f.Errorf("%s with a canceled context returned %v, want context.Canceled", d.name, err)
		}
	}
	// The commit may succeed or fail, but its verdict must match what happened.
	switch v := f.store.Commit(ctx, []storage.Batch{{Shard: 1, Epoch: 1, Records: []storage.Record{set("k", "v")}}})[0]; v.Status {
	case storage.Done:
		f.want("scan", f.scan(1, "", ""), map[string]string{"k": "v"})
	case storage.Refused:
		f.want("scan", f.scan(1, "", ""), nil)
	case storage.Unclear:
	default:
		f.Errorf("Commit with a canceled context returned %+v, want Done, Refused or Unclear", v)
	}
}

func testClose(f *fixture) {
	f.raise(1, 1)
	f.commit(1, 1, set("k", "v"))
	ctx := context.WithoutCancel(f.ctx)
	for range 2 {
		if err := f.store.Close(ctx); err != nil {
			f.Errorf("close: %v", err)
		}
	}
	if _, err := f.store.Raise(ctx, []storage.Raise{{Shard: 1, Epoch: 2}}); err == nil {
		f.Error("Raise succeeded after Close, want an error")
	}
	if err := f.store.Read(ctx, 1, [][]byte{[]byte("k")}, func(int, []byte) {}); err == nil {
		f.Error("Read succeeded after Close, want an error")
	}
	for _, d := range f.directions() {
		if err := d.scan(ctx, 1, nil, nil, func(_, _ []byte) bool { return true }); err == nil {
			f.Errorf("%s succeeded after Close, want an error", d.name)
		}
	}
	if v := f.tryCommit(storage.Batch{Shard: 1, Epoch: 1, Records: []storage.Record{set("k", "w")}}); v.Status != storage.Refused || v.Err == nil {
		f.Errorf("Commit returned %+v after Close, want Refused with an error", v)
	}
}

func testReopen(f *fixture) {
	if !f.target.Durable {
		f.Skip("the store is not durable")
	}
	info := f.store.Info()
	want := map[string]string{}
	for round := range 4 {
		epoch := uint64(round + 1)
		f.raise(1, epoch)
		for i := range 20 {
			key := name(i * (round + 1))
			want[key] = fmt.Sprint(round)
			if v := f.tryCommit(storage.Batch{Shard: 1, Epoch: epoch, Time: int64(epoch), Records: []storage.Record{set(key, want[key])}}); v.Err != nil {
				f.Fatal(v.Err)
			}
		}
		f.reopen()
		if f.store.Info() != info {
			f.Errorf("Info changed from %+v to %+v when the store was reopened, want no change", info, f.store.Info())
		}
		f.want("scan", f.scan(1, "", ""), want)
		if r := f.tryRaise(storage.Raise{Shard: 1, Epoch: epoch, Incarnation: self}); r.OK || r.Epoch != epoch || r.Time != int64(epoch) {
			f.Errorf("repeating the last raise after reopening returned %+v, want a refusal with epoch and time %d", r, epoch)
		}
		if r := f.tryRaise(storage.Raise{Shard: 1, From: 1, Epoch: epoch, Incarnation: self}); !r.OK {
			f.Errorf("a compare-and-set by the same incarnation returned %+v after reopening, want OK because the incarnation is durable", r)
		}
	}
}

// testConcurrent runs one committer and one reader per shard. A committer must read its own
// writes, and a reader must never see an older value after a newer value.
func testConcurrent(f *fixture) {
	const rounds = 60
	var committers, readers sync.WaitGroup
	stop := make(chan struct{})
	for shard := range uint32(Shards) {
		f.raise(shard, 1)
		f.commit(shard, 1, set("a", "0000"), set("b", "0000"))
	}
	for shard := range uint32(Shards) {
		committers.Go(func() {
			for i := 1; i <= rounds; i++ {
				value := fmt.Sprintf("%04d", i)
				v := f.store.Commit(f.ctx, []storage.Batch{{Shard: shard, Epoch: 1, Records: []storage.Record{set("a", value), set("b", value)}}})[0]
				if v.Status != storage.Done {
					f.Errorf("Commit returned %+v, want Done", v)
					return
				}
				seen := make([]byte, 0, 4)
				err := f.store.Read(f.ctx, shard, [][]byte{[]byte("b")}, func(_ int, value []byte) { seen = append(seen, value...) })
				if err != nil || string(seen) != value {
					f.Errorf("Read returned %q after a commit of %q (error %v), want the committed value", seen, value, err)
				}
			}
		})
		readers.Go(func() {
			// Read in bursts, with pauses that leave half of a processor idle however slow the reads
			// are. Go rarely polls the network while all of its processors are busy.
			began := time.Now()
			var last []byte
			for n := 1; ; n++ {
				if n%32 == 0 {
					pause := time.NewTimer(max(time.Millisecond, 2*Shards*time.Since(began)))
					select {
					case <-pause.C:
					case <-stop:
						pause.Stop()
					}
					began = time.Now()
				}
				select {
				case <-stop:
					return
				default:
				}
				err := f.store.Read(f.ctx, shard, [][]byte{[]byte("a")}, func(_ int, value []byte) {
					if bytes.Compare(value, last) < 0 {
						f.Errorf("the value in shard %d went from %q back to %q, want it never to decrease", shard, last, value)
					}
					last = append(last[:0], value...)
				})
				if err != nil {
					f.Errorf("read: %v", err)
					return
				}
			}
		})
	}
	committers.Wait()
	close(stop)
	readers.Wait()
}
