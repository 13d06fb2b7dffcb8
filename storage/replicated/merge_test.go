package replicated

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/internal/states"
)

// merges reports whether a disk has a complete order of the rig's keys, and compares that order with a model if it has.
// It always compares the values that a snapshot has.
func merges(t *testing.T, d *dirDisk, model *memDisk) bool {
	t.Helper()
	var got, want []string
	for shard, records := range model.states.Records {
		for key := range records {
			want = append(want, fmt.Sprint(key, " in ", shard))
		}
	}
	slices.Sort(want)
	m := storage.Merge{Prefix: []byte("k"), Ranges: []storage.KeyRange{{From: []byte("k"), To: []byte("l")}}, Limit: math.MaxInt}
	err := d.Isolate(t.Context(), func(ctx context.Context) error {
		for shard, records := range model.states.Records {
			for key, want := range records {
				var value []byte
				err := d.Read(ctx, uint32(shard), [][]byte{[]byte(key)}, func(_ int, found []byte) { value = slices.Clone(found) })
				if err != nil || string(value) != want {
					t.Fatalf("%s has the value %q, %v; want %q", key, value, err, want)
				}
			}
		}
		return states.Merge(ctx, m, func(_ int, shard uint32, key, _ []byte) bool {
			got = append(got, fmt.Sprint(string(key), " in ", shard))
			return true
		})
	})
	if errors.Is(err, errors.ErrUnsupported) {
		return false
	}
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("the order has %q, %v; want %q", got, err, want)
	}
	return true
}

// orderedRig returns a rig whose order has been built for some time, and has been changed since.
func orderedRig(t *testing.T, seed uint64, steps int, building time.Duration) *diskRig {
	t.Helper()
	r, err := newDiskRig(seed, 7)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.disk.Close() })
	r.run(t, steps)
	r.disk.freezeEarly()
	synctest.Wait()
	r.orders = [][]byte{[]byte("k")}
	if err := r.crash(); err != nil {
		t.Fatal(err)
	}
	pass(building)
	r.run(t, steps)
	if merges(t, r.disk, r.model) != (building >= time.Second) {
		t.Fatal("the build is at another stage")
	}
	return r
}

// run takes some steps, and applies all entries.
func (r *diskRig) run(t *testing.T, steps int) {
	t.Helper()
	for range steps {
		if err := r.step(); err != nil {
			t.Fatal(err)
		}
	}
	last, _ := r.model.LastIndex()
	if err := r.both(func(d disk) error { return r.apply(d, last) }); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// wantOrder checks that a disk's order is right from its first moment, and that it becomes complete.
func wantOrder(t *testing.T, d *dirDisk, model *memDisk) {
	t.Helper()
	merges(t, d, model)
	pass(time.Second)
	if !merges(t, d, model) {
		t.Error("the order is not complete")
	}
}

func eachStageOfABuild(t *testing.T, test func(t *testing.T, building time.Duration)) {
	t.Helper()
	for stage, building := range map[string]time.Duration{"half built": 25 * time.Millisecond, "complete": time.Second} {
		t.Run(stage, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, building) })
		})
	}
}

// TestOrderAfterAnImage gives the sender and the receiver orders of different keys.
func TestOrderAfterAnImage(t *testing.T) {
	t.Parallel()
	eachStageOfABuild(t, func(t *testing.T, building time.Duration) {
		t.Helper()
		from, to := orderedRig(t, 1, 100, building), orderedRig(t, 2, 30, building)
		i, err := from.disk.Image()
		if err != nil {
			t.Fatal(err)
		}
		got, err := to.disk.Receive(t.Context(), i.Meta(), i)
		if err := errors.Join(err, i.Close()); err != nil {
			t.Fatal(err)
		}
		if err := to.disk.Install(got); err != nil {
			t.Fatal(err)
		}
		to.model = &memDisk{id: rigID, states: from.model.states.clone(), log: from.model.log}
		to.model.log.index, to.model.log.term = to.model.states.Index, to.model.states.Term
		to.model.log.entries = nil
		wantOrder(t, to.disk, to.model)
		to.run(t, 50)
		if err := to.crash(); err != nil {
			t.Fatal(err)
		}
		wantOrder(t, to.disk, to.model)
		wantOrder(t, from.disk, from.model)
	})
}

func TestOrderAfterARecovery(t *testing.T) {
	t.Parallel()
	eachStageOfABuild(t, func(t *testing.T, building time.Duration) {
		t.Helper()
		r := orderedRig(t, 1, 100, building)
		r.disk.freezeEarly() // the rig's entries are not those of a store
		synctest.Wait()
		err := errors.Join(r.disk.Close(), r.options().recoverStore(t.Context(), 8, [16]byte{2}))
		if err == nil {
			r.disk, err = openDir(r.options())
		}
		if err != nil {
			t.Fatal(err)
		}
		wantOrder(t, r.disk, r.model)
	})
}
