package actors_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/memory"
)

// An oldStore is a durable store that the previous release has created.
type oldStore struct {
	storage.Store

	failsUpgrade atomic.Bool
}

func newOldStore() *oldStore {
	return &oldStore{Store: faultstore.WrapAs(memory.NewIn([16]byte{1}, 1), true)}
}

func (s *oldStore) Upgrade(ctx context.Context) error {
	if s.failsUpgrade.Load() {
		return errors.New("the disk has failed")
	}
	return s.Store.Upgrade(ctx)
}

func TestSingleNodeUpgradesItsStoreBeforeTheFirstNewForm(t *testing.T) {
	t.Parallel()
	store := newOldStore()
	r := newRig(t, store)
	c := r.counter("c")
	if _, err := c.Add(t.Context(), 1); err != nil || storage.IsUpgraded(store) {
		t.Fatalf("a write in an old form returned %v, and left version %d", err, store.Version())
	}

	store.failsUpgrade.Store(true)
	if !r.UseNewForms() {
		t.Fatal("a single node may not write new forms")
	}
	if _, err := c.Add(t.Context(), 10); err == nil || failure.OutcomeOf(err) != failure.NotDone {
		t.Fatalf("a write to a store that could not be upgraded returned %v", err)
	}

	store.failsUpgrade.Store(false)
	if n, err := c.Add(t.Context(), 100); n != 101 || err != nil || !storage.IsUpgraded(store) {
		t.Fatalf("the next write returned %d, %v, and left version %d", n, err, store.Version())
	}
}

func TestMessagesKeepTheWayBackForOneRetention(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := faultstore.WrapAs(memory.NewIn([16]byte{1}, 2), true)
		store.OfferJoints(false) // so that each message is stored
		r := newRig(t, store, withInboxes(t), func(cfg *actors.Config) { cfg.Dedup.Retention = time.Minute })
		keys := r.keysApart(2)
		for n, want := range []bool{false, true} {
			if _, err := sendNumbers.Call(t.Context(), r, keys[0], numbers{To: keys[1], First: n, Last: n}); err != nil {
				t.Fatal(err)
			}
			r.expectNumbers(t, keys[1], upTo(n)...)
			if got := storage.IsUpgraded(store); got != want {
				t.Errorf("after message %d, the store is upgraded: %t", n, got)
			}
			pass(time.Minute)
		}
	})
}

func TestMemberWritesNewFormsOnceItsStoreIsUpgraded(t *testing.T) {
	t.Parallel()
	store := newOldStore()
	r := newRig(t, store, func(cfg *actors.Config) { cfg.Carrier = struct{ actors.Carrier }{} })
	if r.UseNewForms() {
		t.Error("a member may write new forms to an old store")
	}
	if _, err := r.counter("c").Add(t.Context(), 1); err != nil || storage.IsUpgraded(store) {
		t.Fatalf("a write returned %v, and left version %d", err, store.Version())
	}
	if err := store.Upgrade(t.Context()); err != nil || !r.UseNewForms() {
		t.Errorf("the member may not write new forms after the upgrade: %v", err)
	}
}
