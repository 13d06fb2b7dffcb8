package actors_test

import (
	"context"
	"errors"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// TestReraise checks that no call is served from memory until the store has raised the epochs
// again. If another node has raised a shard's epoch in the meantime, this node must lose that
// shard.
func TestReraise(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store)
		for _, key := range []string{"mine", "theirs"} {
			if _, err := r.counter(key).Add(t.Context(), 1); err != nil {
				t.Fatal(err)
			}
		}
		epoch := r.epoch("mine")
		lost := make(chan struct{})
		store.OnRaise(func(call faultstore.Raise) ([]storage.Raised, error) {
			select {
			case <-lost:
				return call.Do()
			default:
				return nil, errBroken
			}
		})
		r.RaiseEpochs(errBroken)
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if got, err := r.counter("mine").Get(ctx); failure.OutcomeOf(err) != failure.Unknown {
			t.Errorf("while the store is lost: %d, %v", got, err)
		}
		theirs := []storage.Raise{{Shard: r.shardOf("theirs"), Epoch: 99, Incarnation: [16]byte{9}}}
		if raised, err := store.Inner().Raise(t.Context(), theirs); err != nil || !raised[0].OK {
			t.Fatal(raised, err)
		}
		close(lost)
		if got, err := r.counter("mine").Get(t.Context()); got != 1 || err != nil || r.epoch("mine") != epoch+1 {
			t.Errorf("when it is back: %d, %v, epoch %d, was %d", got, err, r.epoch("mine"), epoch)
		}
		if got, err := r.counter("theirs").Get(t.Context()); !errors.Is(err, failure.NotOwner) {
			t.Errorf("a shard that another has: %d, %v", got, err)
		}
	})
}

// TestStoreThatRaisesNothing checks that calls wait 5 s for the store and then fail with
// STORE_UNAVAILABLE, and that calls succeed again once the store is back.
func TestStoreThatRaisesNothing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store)
		store.OnRaise(failRaise)
		r.RaiseEpochs(errBroken)
		synctest.Wait()
		for range 3 {
			began := time.Now()
			_, err := r.counter("a").Add(t.Context(), 1)
			if !errors.Is(err, failure.StoreUnavailable) || failure.OutcomeOf(err) != failure.NotDone || !errors.Is(err, errBroken) {
				t.Errorf("while the store is away: %v", err)
			}
			if took := time.Since(began); took < 4*time.Second || took > 6*time.Second {
				t.Errorf("answered after %v", took)
			}
		}
		store.OnRaise(nil)
		if got, err := r.counter("a").Add(t.Context(), 1); got != 1 || err != nil {
			t.Errorf("when it is back: %d, %v", got, err)
		}
	})
}

// TestStopWhileRaising checks that Stop does not wait for a store that fails to raise an epoch.
func TestStopWhileRaising(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	store.OnRaise(failRaise)
	rt, err := actors.New(actors.Config{Store: store})
	if err != nil {
		t.Fatal(err)
	}
	if err := rt.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	claimed := make(chan error, 1)
	go func() { claimed <- rt.Activate(ctx, []actors.Claim{{Shard: 1, Epoch: 1}}) }()
	for rt.Serving(1) || !rt.Raising(1) {
		runtime.Gosched()
	}
	cancel()
	if err := <-claimed; !errors.Is(err, context.Canceled) {
		t.Errorf("activate: %v", err)
	}
	if err := rt.Stop(context.Background()); err != nil {
		t.Error(err)
	}
}

// TestRaisingAgainIsNotServing checks that an owned shard does not count as serving while it
// raises its epoch again.
func TestRaisingAgainIsNotServing(t *testing.T) {
	t.Parallel()
	store := newFaultStore()
	r := newRig(t, store)
	shard := r.shardOf("a")
	if _, err := r.counter("a").Add(t.Context(), 1); err != nil || !r.Serving(shard) {
		t.Fatal(err, r.Serving(shard))
	}
	store.OnRaise(failRaise)
	r.Crash(shard)
	for !r.Raising(shard) {
		runtime.Gosched()
	}
	if _, owned := r.Epoch(shard); !owned || r.Serving(shard) {
		t.Errorf("owned %v, serving %v", owned, r.Serving(shard))
	}
	store.OnRaise(nil)
	if _, err := r.counter("a").Add(t.Context(), 1); err != nil || !r.Serving(shard) {
		t.Errorf("afterwards: %v, serving %v", err, r.Serving(shard))
	}
}
