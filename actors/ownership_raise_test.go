package actors_test

import (
	"context"
	"errors"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// version writes a map entry, and returns its version.
func (r *rig) version(t *testing.T) uint64 {
	t.Helper()
	version, err := r.entry("a").Put(t.Context(), nil, handles.PutOptions{})
	if err != nil {
		t.Error(err)
	}
	return version
}

// holdRaises makes each raise take effect, and then wait for the returned function.
func holdRaises(store *faultStore) (release func()) {
	held := make(chan struct{})
	store.OnRaise(func(call faultstore.Raise) ([]storage.Raised, error) {
		defer func() { <-held }()
		return call.Do()
	})
	return func() { close(held) }
}

// TestNumbersOutlastTheirEpoch uses the numbers of several epochs in one activation. No call may notice, and the
// next owner must continue above them.
func TestNumbersOutlastTheirEpoch(t *testing.T) {
	t.Parallel()
	for _, durable := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			store := faultstore.WrapAs(memory.New(1), durable)
			r := newRig(t, store, withMaps, withLock)
			token := r.hold(t, "lock", "holder", time.Hour)
			wait := r.beginWait(t.Context(), "lock", "waiter")
			synctest.Wait()
			for _, n := range []uint64{1 << 30, 1 << 30, 1 << 30, 1 << 30, 5 << 32} {
				r.SkipNumbers(0, n)
				if version := r.version(t); version>>32 > r.epoch("a") {
					t.Errorf("version %#x is beyond epoch %d", version, r.epoch("a"))
				}
			}
			if err := r.lock("lock").Release(t.Context(), token); err != nil {
				t.Fatal(err)
			}
			if g := <-wait; g.err != nil {
				t.Errorf("the waiter: %v", g.err)
			}
			last := r.version(t)
			if err := r.Stop(t.Context()); err != nil {
				t.Fatal(err)
			}
			if next := newRig(t, store, withMaps, withLock).version(t); next <= last {
				t.Errorf("the next owner issues %#x after %#x", next, last)
			}
		})
	}
}

func TestChangesOutlastTheirEpoch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t, newFaultStoreOf(1))
		r.SkipChanges(0, 3<<32)
		synctest.Wait()
		if got := r.epoch("a"); got != 4 {
			t.Errorf("the epoch is %d, want 4", got)
		}
	})
}

// TestTurnsWaitForNumbers checks that a shard issues no numbers while the store delays its next epoch, even if
// replies do not wait for commits. Nor may the raise count as the commit of earlier writes.
func TestTurnsWaitForNumbers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := &faultStore{Store: faultstore.WrapAs(memory.New(1), false)}
		r := newRig(t, store, withMaps)
		r.version(t)
		releaseRaises, releaseCommits := holdRaises(store), store.HoldCommits()
		committed := make(chan error, 1)
		r.WhileBusy(0, func() {
			go func() { committed <- r.AwaitCommits(t.Context()) }()
			synctest.Wait()
			r.Age(0)
		})
		synctest.Wait()

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if version, err := r.entry("a").Put(ctx, nil, handles.PutOptions{}); err == nil {
			t.Errorf("version %#x was issued during the raise", version)
		}
		releaseRaises()
		synctest.Wait()
		if len(committed) > 0 {
			t.Error("AwaitCommits has returned before the commit")
		}
		releaseCommits()
		if err := <-committed; err != nil {
			t.Error(err)
		}
		r.version(t)
	})
}

func TestStoreFailsDuringARaise(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStoreOf(1)
		r := newRig(t, store, withMaps)
		store.OnRaise(failRaise)
		r.Age(0)
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 6*time.Second)
		defer cancel()
		if _, err := r.entry("a").Put(ctx, nil, handles.PutOptions{}); !errors.Is(err, failure.StoreUnavailable) {
			t.Errorf("a write returns %v", err)
		}
		store.OnRaise(nil)
		r.version(t)
	})
}

// TestReloadDuringARaise checks that a shard is not fenced by its own raise, whose result it has missed.
func TestReloadDuringARaise(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStoreOf(1)
		r := newRig(t, store, withMaps)
		release := holdRaises(store)
		r.SkipNumbers(0, 3<<32)
		synctest.Wait()
		r.LosePower()
		synctest.Wait()
		release()
		r.version(t)
	})
}

// TestLastEpoch checks that a shard stops before its numbers wrap around, and that nobody takes it over.
func TestLastEpoch(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStoreOf(1)
		if _, err := store.Raise(t.Context(), []storage.Raise{{Epoch: math.MaxUint32 - 1}}); err != nil {
			t.Fatal(err)
		}
		r := newRig(t, store, withMaps)
		r.version(t)
		r.Age(0)
		synctest.Wait()
		if version, err := r.entry("a").Put(t.Context(), nil, handles.PutOptions{}); !errors.Is(err, failure.NotOwner) {
			t.Errorf("a write returns %#x, %v", version, err)
		}
		if err := r.Activate(t.Context(), []actors.Claim{{Epoch: 1}}); err == nil {
			t.Error("the shard was claimed again")
		}
		raised, err := r.Raise(t.Context(), []storage.Raise{{Epoch: 1 << 32}})
		if err != nil || raised[0].OK || !strings.Contains(raised[0].Err.Error(), "limit 4294967295") {
			t.Errorf("a raise returns %+v, %v", raised, err)
		}
	})
}
