package replicated

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/payload"
	"github.com/quern-io/quern/storage/internal/states"
)

// diskRig drives a dirDisk and an in-memory model that should have the same contents.
type diskRig struct {
	orders [][]byte
	rng    *rand.Rand
	mem    *vfs.MemFS
	fail   atomic.Pointer[func(op, path string) error]
	disk   *dirDisk
	model  *memDisk
	// This slice holds the effects of each entry. An entry's data is the index of its effects in
	// the slice.
	made []*effects
	term uint64
}

var rigID = identity{cluster: [16]byte{1}, member: 7, shards: 4}

func (r *diskRig) options() dirOptions {
	fs := faultfs.Wrap(r.mem, func(op, path string) error {
		if fail := r.fail.Load(); fail != nil {
			return (*fail)(op, path)
		}
		return nil
	})
	return dirOptions{
		dir: "/data", fs: fs, tailBytes: 2000, cacheBytes: 1 << 20, retry: time.Millisecond, orders: r.orders,
		logs: logOptions{fileBytes: 3000, growBytes: 500, keepBytes: 6000, recentBytes: 1000},
	}
}

func newDiskRig(seed uint64, voters ...uint64) (*diskRig, error) {
	r := &diskRig{rng: rand.New(rand.NewPCG(seed, 9)), mem: vfs.NewCrashableMem(), model: newMemDisk(rigID, voters...), term: 1}
	err := createDir(r.options(), rigID, voters...)
	if err == nil {
		r.disk, err = openDir(r.options())
	}
	return r, err
}

func (r *diskRig) both(do func(d disk) error) error {
	if err := do(r.disk); err != nil {
		return err
	}
	return do(r.model)
}

// save adds an entry with random effects.
func (r *diskRig) save() error {
	e := &effects{}
	for shard := range rigID.shards {
		if r.rng.IntN(3) != 0 {
			continue
		}
		now := r.model.Row(shard)
		now.Epoch, now.Time = max(now.Epoch, 1), r.rng.Int64N(1000)
		b := storage.Batch{Shard: shard, Epoch: now.Epoch, Time: now.Time}
		for range r.rng.IntN(4) {
			record := storage.Record{Key: fmt.Appendf(nil, "k%02d", r.rng.IntN(20)), Delete: r.rng.IntN(4) == 0}
			if !record.Delete {
				record.Value = fmt.Appendf(nil, "%0*d", 1+r.rng.IntN(300), r.rng.IntN(1000))
			}
			b.Records = append(b.Records, record)
		}
		e.rows = append(e.rows, shardRow{shard, now})
		encoded, _, _ := payload.CutBatch(payload.AppendBatch(nil, &b))
		e.batches = append(e.batches, encoded)
	}
	if r.rng.IntN(20) == 0 {
		e.members = &raftpb.ConfState{Voters: []uint64{r.rng.Uint64N(9), 7}}
	}
	last, err := r.model.LastIndex()
	if err != nil {
		return err
	}
	entry := &raftpb.Entry{Index: new(last + 1), Term: &r.term, Type: raftpb.EntryNormal.Enum(), Data: fmt.Append(nil, len(r.made))}
	r.made = append(r.made, e)
	hard := &raftpb.HardState{Term: &r.term, Vote: new(uint64(7)), Commit: new(r.model.Applied())}
	return r.both(func(d disk) error { return r.again(func() error { return d.Save(hard, []*raftpb.Entry{entry}, true) }) })
}

// This method retries an operation after a disk failure, as a replica does.
func (r *diskRig) again(do func() error) error {
	err := do()
	for n := 0; err != nil && r.fail.Load() != nil && n < 1000; n++ {
		r.disk.pause(context.Background())
		err = do()
	}
	return err
}

// apply applies the saved entries that have not been applied yet, up to the given index.
func (r *diskRig) apply(d disk, last uint64) error {
	for index := d.Applied() + 1; index <= last; index++ {
		found, err := d.Entries(index, index+1, 1)
		if err != nil || len(found) != 1 {
			return fmt.Errorf("entry %d: %w", index, err)
		}
		n := 0
		if _, err := fmt.Sscan(string(found[0].GetData()), &n); err != nil {
			return err
		}
		if err := r.again(func() error { return d.Apply(index, found[0].GetTerm(), r.made[n]) }); err != nil {
			return err
		}
		d.Release(index)
	}
	return nil
}

func (r *diskRig) step() error {
	switch r.rng.IntN(8) {
	case 0, 1, 2:
		last, err := r.model.LastIndex()
		if err != nil {
			return err
		}
		return r.both(func(d disk) error { return r.apply(d, last) })
	case 3:
		return r.same()
	}
	return r.save()
}

// This method compares the disk's whole state with the model's state.
func (r *diskRig) same() error {
	if r.disk.Applied() != r.model.Applied() {
		return fmt.Errorf("applied up to %d, want %d", r.disk.Applied(), r.model.Applied())
	}
	ctx := context.Background()
	for shard := range rigID.shards {
		if got, want := r.disk.Row(shard), r.model.Row(shard); got != want {
			return fmt.Errorf("row %d is %+v, want %+v", shard, got, want)
		}
		var found [2]map[string]string
		for i, d := range []disk{r.disk, r.model} {
			found[i] = map[string]string{}
			if err := d.Scan(ctx, states.Range{Shard: shard}, func(key, value []byte) bool { found[i][string(key)] = string(value); return true }); err != nil {
				return err
			}
		}
		if !maps.Equal(found[0], found[1]) {
			return fmt.Errorf("shard %d has %v, want %v", shard, found[0], found[1])
		}
	}
	_, got, err := r.disk.InitialState()
	_, want, _ := r.model.InitialState()
	if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		return fmt.Errorf("members are %v, want %v: %w", got, want, err)
	}
	return nil
}

// crash cuts the power, reopens the disk and applies the log again.
func (r *diskRig) crash() (err error) {
	old, mem := r.disk, r.mem
	r.mem = mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: r.rng.IntN(3) * 50, RNG: r.rng})
	if r.disk, err = openDir(r.options()); err != nil {
		return errors.Join(err, old.Close())
	}
	return errors.Join(old.Close(), r.apply(r.disk, r.model.Applied()), r.same())
}

// diskRun runs a random workload on a directory and then cuts the power. It repeats these steps
// three times. The callback, if not nil, injects file errors.
func diskRun(seed uint64, fail func(op, path string) error) (err error) {
	r, err := newDiskRig(seed, 7)
	if err != nil {
		return err
	}
	defer func() {
		if r.disk != nil { // nil if reopening after the last cut failed
			err = errors.Join(err, r.disk.Close())
		}
	}()
	for range 3 {
		if fail != nil {
			r.fail.Store(&fail)
		}
		for range r.rng.IntN(150) {
			if err := r.step(); err != nil {
				return err
			}
		}
		r.fail.Store(nil)
		if err := errors.Join(r.same(), r.crash()); err != nil {
			return err
		}
	}
	return nil
}
