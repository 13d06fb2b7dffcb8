package node_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// restarts runs one program after another on a store with one shard.
type restarts struct {
	*testing.T

	store   *faultstore.Store
	scanned atomic.Int64 // the states, entries and messages that the last program has scanned
}

func newRestarts(t *testing.T) *restarts {
	t.Helper()
	r := &restarts{T: t, store: faultstore.Durable(1)}
	r.store.OnScan(func(scan faultstore.Scan) error {
		yield := scan.Yield
		scan.Yield = func(key, value []byte) bool {
			if strings.IndexByte("sem", key[0]) >= 0 {
				r.scanned.Add(1)
			}
			return yield(key, value)
		}
		return scan.Do()
	})
	return r
}

func (r *restarts) try(kinds []*grains.Kind, work ...func(*node.Node) error) error {
	r.scanned.Store(0)
	n, err := node.OpenIn(r.Context(), node.Config{Store: node.StoreMemory, Kinds: kinds}, node.Environment{Store: lastingStore{r.store}})
	if err != nil {
		return err
	}
	for _, step := range work {
		err = errors.Join(err, step(n))
	}
	time.Sleep(5 * time.Second)
	return errors.Join(err, n.Close(r.Context()))
}

func (r *restarts) run(kinds []*grains.Kind, work ...func(*node.Node) error) (scanned int64) {
	r.Helper()
	if err := r.try(kinds, work...); err != nil {
		r.Fatal(err)
	}
	return r.scanned.Load()
}

var setAlarms = grains.Write[int, int]("Alarm", "Set")

// alarmKinds has a method that gets reminders, and one that never does.
func alarmKinds[Ring, Rename any](parts ...grains.Part[int]) []*grains.Kind {
	ring := grains.Write[Ring, int]("Alarm", "Ring")
	return []*grains.Kind{grains.New("Alarm", append(parts,
		grains.OnWrite(setAlarms, func(state *int, t *grains.Turn, count int) (int, error) {
			*state++
			for range count {
				ring.Send(t, t.Key(), *new(Ring), grains.After(time.Hour))
			}
			return 0, nil
		}),
		grains.OnWrite(ring, func(*int, *grains.Turn, Ring) (int, error) { return 0, nil }),
		grains.OnWrite(grains.Write[Rename, int]("Alarm", "Rename"), func(*int, *grains.Turn, Rename) (int, error) { return 0, nil }))...)}
}

func TestStartReadsNoReminders(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		r.run(slices.Concat(alarmKinds[int, int](), purses(inEuros)), func(n *node.Node) error {
			_, err := setAlarms.Call(t.Context(), n, "a", 100)
			return err
		})
		if scanned := r.run(alarmKinds[int, string]()); scanned != 0 {
			t.Errorf("a start with one kind less and a changed request has read %d records", scanned)
		}
		if err := r.try(alarmKinds[string, string]()); !errors.Is(err, node.ErrTypes) {
			t.Errorf("a change of the reminders' request: got %v", err)
		}
		// A release without proofs leaves only its epoch.
		if _, err := r.store.Raise(t.Context(), []storage.Raise{{Epoch: uint64(time.Now().Unix())}}); err != nil {
			t.Fatal(err)
		}
		if scanned := r.run(alarmKinds[int, bool]()); scanned < 300 {
			t.Errorf("read %d records, want two searches and a survey", scanned)
		}
	})
}

func TestRetireTrustsAMigration(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		const count = 2500 // more than the sample
		r.run(purses(inEuros), func(n *node.Node) (err error) {
			for i := 0; i < count/500 && err == nil; i++ {
				_, err = fillPurse.Call(t.Context(), n, fmt.Sprint(i), 250)
			}
			return err
		})
		r.run(purses(upgrading), func(n *node.Node) error {
			_, err := n.Migrate(t.Context(), &quernv1.MaintenanceServiceMigrateRequest{Kind: "Purse"})
			return err
		})
		r.run(purses(upgrading))
		if scanned := r.run(purses(retired)); scanned > count/10 {
			t.Errorf("read %d of %d records", scanned, count)
		}
	})
}

func TestMovesDoNotCheckIndexesAgain(t *testing.T) {
	t.Parallel()
	inMembers(t, node.StoreReplicated, func(w *members) {
		var indexed atomic.Int64
		bySets := grains.NewIndex[int, int]("Alarm", "bySets")
		w.kinds = alarmKinds[int, int](grains.OnIndex(bySets, func(sets *int) []int {
			indexed.Add(1)
			return []int{*sets}
		}))
		all := w.openAll("", "", "")
		time.Sleep(10 * time.Second)
		for _, m := range all { // each node takes its sample now
			if _, _, err := bySets.Page(w.Context(), m.Node, grains.Range[int]{}, 1); err != nil {
				w.Fatal(err)
			}
		}
		for i := range 30 {
			if _, err := setAlarms.Call(w.Context(), all[0].Node, fmt.Sprint(i), 0); err != nil {
				w.Fatal(err)
			}
		}
		indexed.Store(0)
		if err := all[2].Close(w.Context()); err != nil {
			w.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		if n := indexed.Load(); n != 0 {
			w.Errorf("%d states were indexed again", n)
		}
	})
}
