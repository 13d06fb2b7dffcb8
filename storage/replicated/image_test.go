package replicated

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"
)

// This helper runs a workload on a rig. It returns the rig, an image of the rig's disk, and a copy
// of the model at that point.
func filled(t *testing.T, seed uint64, steps int) (*diskRig, image, *memDisk) {
	t.Helper()
	r, err := newDiskRig(seed, 7)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.disk.Close() })
	for range steps {
		if err := r.step(); err != nil {
			t.Fatal(err)
		}
	}
	i, err := r.disk.Image()
	if err != nil {
		t.Fatal(err)
	}
	then := &memDisk{id: rigID, states: r.model.states.clone(), log: r.model.log}
	then.log.index = then.states.Index
	then.log.term = then.states.Term
	then.log.entries = nil
	return r, i, then
}

// newcomer returns the rig of a new replica that already has a little state of its own.
func newcomer(t *testing.T, model *memDisk) *diskRig {
	t.Helper()
	r, err := newDiskRig(1)
	if err != nil {
		t.Fatal(err)
	}
	for range 5 {
		if err := r.save(); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.apply(r.disk, 3); err != nil {
		t.Fatal(err)
	}
	r.model = model
	return r
}

// TestImage transfers an image while commits continue, and checks that the receiver can continue
// from the image.
func TestImage(t *testing.T) {
	t.Parallel()
	from, i, then := filled(t, 1, 200)
	for range 100 { // more entries than the log keeps for lagging replicas
		if err := from.step(); err != nil {
			t.Fatal(err)
		}
	}
	to := newcomer(t, then)
	defer func() { _ = to.disk.Close() }()
	got, err := to.disk.Receive(t.Context(), i.Meta(), i)
	if err != nil {
		t.Fatal(err)
	}
	if to.disk.Applied() != 3 {
		t.Errorf("applied up to %d before the image was installed", to.disk.Applied())
	}
	if err := errors.Join(i.Close(), to.disk.Install(got), to.same()); err != nil {
		t.Fatal(err)
	}
	for range 60 {
		if err := to.step(); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(to.crash(), to.same()); err != nil {
		t.Fatal(err)
	}
}

// TestInstallCutOff cuts the power before each file operation of an installation. The disk must
// have either its old state or the state in the image, and must not forget its vote.
func TestInstallCutOff(t *testing.T) {
	t.Parallel()
	_, i, then := filled(t, 2, 40)
	content, err := io.ReadAll(i)
	if err = errors.Join(err, i.Close()); err != nil {
		t.Fatal(err)
	}
	before, after := 0, 0
	for n := 1; ; n++ {
		to := newcomer(t, then)
		if err := to.disk.Save(&raftpb.HardState{Term: new(uint64(5)), Vote: new(uint64(3))}, nil, true); err != nil {
			t.Fatal(err)
		}
		var mu sync.Mutex
		var cut *vfs.MemFS
		left := n
		got, err := to.disk.Receive(t.Context(), i.Meta(), bytes.NewReader(content))
		if err != nil {
			t.Fatal(err)
		}
		count := func(_, _ string) error {
			mu.Lock()
			defer mu.Unlock()
			left--
			if left == 0 {
				cut = to.mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rand.New(rand.NewPCG(uint64(n), 1))})
			}
			return nil
		}
		to.fail.Store(&count)
		if err := errors.Join(to.disk.Install(got), to.disk.Close()); err != nil {
			t.Fatal(err)
		}
		to.fail.Store(nil)
		if cut == nil {
			break
		}
		to.mem = cut
		if to.disk, err = openDir(to.options()); err != nil {
			t.Fatalf("cut ahead of operation %d: %v", n, err)
		}
		hard, _, err := to.disk.InitialState()
		if err != nil || hard.GetTerm() != 5 || hard.GetVote() != 3 {
			t.Errorf("cut ahead of operation %d: the hard state is %v, %v", n, hard, err)
		}
		if last, _ := to.disk.LastIndex(); to.disk.Applied() == 0 && last == 5 {
			before++
		} else if err := to.same(); err != nil {
			t.Errorf("cut ahead of operation %d: %v", n, err)
		} else {
			after++
		}
		if err := to.disk.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if before == 0 || after == 0 {
		t.Errorf("%d cuts came before the decision and %d after it", before, after)
	}
}

// TestDamagedImage checks that an image that was corrupted or truncated in transit is never
// accepted.
func TestDamagedImage(t *testing.T) {
	t.Parallel()
	_, i, then := filled(t, 3, 40)
	content, err := io.ReadAll(i)
	if err = errors.Join(err, i.Close()); err != nil {
		t.Fatal(err)
	}
	to := newcomer(t, then)
	defer func() { _ = to.disk.Close() }()
	rng := rand.New(rand.NewPCG(1, 1))
	for n := range 60 {
		bad := bytes.Clone(content)
		if n%2 == 0 {
			bad[rng.IntN(len(bad))] ^= 1 << rng.IntN(8)
		} else {
			bad = bad[:rng.IntN(len(bad))]
		}
		if _, err := to.disk.Receive(context.Background(), i.Meta(), bytes.NewReader(bad)); err == nil {
			t.Fatal(fmt.Sprint("image ", n, " was taken"))
		}
	}
	if _, err := to.disk.Receive(context.Background(), i.Meta(), bytes.NewReader(content)); err != nil {
		t.Errorf("a good one after them: %v", err)
	}
}
