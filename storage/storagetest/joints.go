package storagetest

import (
	"errors"
	"fmt"
	"sync"

	"github.com/quern-io/quern/storage"
)

// jointBatch returns a batch that sets the key "k" under the epoch 3.
func jointBatch(joint uint64, shard uint32, value string) storage.Batch {
	return storage.Batch{Shard: shard, Epoch: 3, Joint: joint, Records: []storage.Record{set("k", value)}}
}

func (f *fixture) raiseForJoints() {
	f.Helper()
	for shard := range uint32(Shards) {
		f.raise(shard, 3)
	}
}

func (f *fixture) wantValue(value string, shards ...uint32) {
	f.Helper()
	for _, shard := range shards {
		if got := f.read(shard, "k")["k"]; got != value {
			f.Errorf("shard %d has %q, want %q", shard, got, value)
		}
	}
}

func testJointIsAllOrNone(f *fixture) {
	const a, b, alone = 1, 0, 2
	f.raiseForJoints()
	f.wantVerdicts(f.store.Commit(f.ctx, []storage.Batch{jointBatch(1, a, "old"), jointBatch(1, b, "old")}), storage.Done, storage.Done)

	faults := []struct {
		spoil func(*storage.Batch)
		want  storage.Status
	}{
		{func(b *storage.Batch) { b.Epoch = 2 }, storage.Fenced},
		{func(b *storage.Batch) { b.Epoch = 0 }, storage.Fenced},
		{func(b *storage.Batch) { b.Epoch, b.Records = 4, nil }, storage.Fenced},
		{func(b *storage.Batch) { b.Shard = Shards }, storage.Refused},
	}
	for n, fault := range faults {
		for victim := range 2 {
			value := fmt.Sprint(n, victim)
			batches := []storage.Batch{jointBatch(7, a, "new"), jointBatch(7, b, "new"), jointBatch(0, alone, value)}
			fault.spoil(&batches[victim])
			want := []storage.Status{storage.Refused, storage.Refused, storage.Done}
			want[victim] = fault.want
			verdicts := f.store.Commit(f.ctx, batches)
			f.wantVerdicts(verdicts, want...)
			if err := verdicts[1-victim].Err; !errors.Is(err, storage.ErrJoint) {
				f.Errorf("fault %d: the sound batch has failed with %v, want ErrJoint", n, err)
			}
			f.wantValue("old", a, b)
			f.wantValue(value, alone)
		}
	}
	if f.target.Durable {
		f.reopen()
		f.wantValue("old", a, b)
	}
}

func testJointsAreIndependent(f *fixture) {
	f.raiseForJoints()
	stale := jointBatch(2, 3, "second")
	stale.Epoch = 2
	batches := []storage.Batch{jointBatch(1, 0, "first"), jointBatch(1, 2, "first"), jointBatch(2, 1, "second"), stale}
	f.wantVerdicts(f.store.Commit(f.ctx, batches), storage.Done, storage.Done, storage.Refused, storage.Fenced)
	if f.target.Durable {
		f.reopen()
	}
	f.wantValue("first", 0, 2)
	f.wantValue("", 1, 3)
}

// testJointIsNeverDivided also suits a store that has to refuse some joints.
func testJointIsNeverDivided(f *fixture) {
	f.raiseForJoints()
	written := make([]string, Shards)
	for n := range uint32(4 * Shards) {
		a, b, value := n%Shards, (n+1+n/Shards)%Shards, fmt.Sprint(n)
		verdicts := f.store.Commit(f.ctx, []storage.Batch{jointBatch(1, a, value), jointBatch(1, b, value)})
		if verdicts[0].Status == storage.Refused && f.target.Scattered {
			f.wantVerdicts(verdicts, storage.Refused, storage.Refused)
		} else {
			f.wantVerdicts(verdicts, storage.Done, storage.Done)
			written[a], written[b] = value, value
		}
		f.wantValue(written[a], a)
		f.wantValue(written[b], b)
	}
}

// testJointDuringRaise fences one shard of a series of joints at an arbitrary moment.
func testJointDuringRaise(f *fixture) {
	const a, b = 0, 1
	f.raiseForJoints()
	var raising sync.WaitGroup
	defer raising.Wait()
	written := ""
	for n := 0; ; n++ {
		if n == 3 {
			raising.Go(func() {
				if _, err := f.store.Raise(f.ctx, []storage.Raise{{Shard: b, Epoch: 4, Incarnation: self}}); err != nil {
					f.Error(err)
				}
			})
		}
		if n == 100 {
			raising.Wait()
		}
		value := fmt.Sprint(n)
		if verdicts := f.store.Commit(f.ctx, []storage.Batch{jointBatch(1, a, value), jointBatch(1, b, value)}); verdicts[1].Err != nil || n == 100 {
			f.wantVerdicts(verdicts, storage.Refused, storage.Fenced)
			break
		}
		written = value
	}
	f.wantValue(written, a, b)
}
