package actors_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// witnessStore is a store that confirms epochs, under the control of the test.
type witnessStore struct {
	*faultStore

	mu    sync.Mutex
	began chan int      // if not nil, receives the number of shards in each check
	hold  chan struct{} // if not nil, each check blocks until it receives from this channel
	away  bool
}

func (s *witnessStore) rule(began chan int, hold chan struct{}, away bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.began = began
	s.hold = hold
	s.away = away
}

func (s *witnessStore) confirm(call faultstore.Confirm) []storage.Verdict {
	s.mu.Lock()
	began, hold, away := s.began, s.hold, s.away
	s.mu.Unlock()
	verdicts := call.Do()
	if away {
		verdicts = call.Fail(storage.Refused)
	}
	if began != nil {
		began <- len(call.Epochs)
	}
	if hold != nil {
		<-hold
	}
	return verdicts
}

// newConfirmed returns a leased runtime whose store is also its witness.
func newConfirmed(tb testing.TB, change ...func(*actors.Config)) (leased, *witnessStore) {
	tb.Helper()
	store := &witnessStore{faultStore: newFaultStore()}
	witness := faultstore.Witness{Store: store.Store}
	witness.OnConfirm(store.confirm)
	return newLeased(tb, witness, append(change, func(c *actors.Config) { c.Witness = witness })...), store
}

// TestServesOnWithoutALease lets a shard lose its lease and then gives the shard a new lease. It
// checks that the shard keeps everything in memory: states, watches and waiting calls.
func TestServesOnWithoutALease(t *testing.T) {
	t.Parallel()
	r, store := newConfirmed(t)
	shard := r.shardOf("{x}")
	r.serve(t, "{x}", 5, time.Second)
	if _, err := r.counter("{x}a").Add(t.Context(), 1); err != nil {
		t.Fatal(err)
	}
	r.hold(t, "{x}lock", "holder", time.Hour)
	wait := r.beginWait(t.Context(), "{x}lock", "waiter")
	r.awaitParked("{x}", 1)
	watch := r.observe(t, "{x}a", time.Millisecond)
	watch.until(t, 1)
	store.set(func(f *faultStore) { f.read = func(uint32) error { return errBroken } }) // the shard must serve from memory

	r.clock.set(time.Hour)
	if got, err := r.counter("{x}a").Add(t.Context(), 1); got != 2 || err != nil {
		t.Errorf("a write without a lease: %d, %v", got, err)
	}
	if got, err := r.counter("{x}a").Get(t.Context()); got != 2 || err != nil {
		t.Errorf("a read without a lease: %d, %v", got, err)
	}
	watch.until(t, 2)
	for e := range watch.events {
		if e.beat {
			break
		}
	}

	raised, err := r.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 9, From: 5}})
	if err != nil || !raised[0].OK {
		t.Fatalf("raise: %+v, %v", raised, err)
	}
	r.Serve(actors.Lease{Shard: shard, Epoch: 9, Until: 2 * time.Hour})
	store.rule(nil, nil, true) // the witness is no longer needed
	if got, err := r.counter("{x}a").Add(t.Context(), 1); got != 3 || err != nil || r.epoch("{x}") != 9 {
		t.Errorf("with the next lease: %d, %v, epoch %d", got, err, r.epoch("{x}"))
	}
	watch.until(t, 3)
	if n := r.Parked("{x}"); n != 1 {
		t.Errorf("%d calls wait for the lock", n)
	}
	r.Revoke(shard, 9)
	if g := <-wait; !errors.Is(g.err, failure.NotOwner) {
		t.Errorf("the waiter, after the end: %+v", g)
	}
}

// TestLosesWithoutALease checks that the shard stops serving once another owner has raised the
// epoch. Waiting calls and watches must then fail, even if no new call arrives.
func TestLosesWithoutALease(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(r leased, shard uint32){
		"its lease has run out": func(r leased, _ uint32) { r.clock.set(time.Hour) },
		"it is told so":         func(r leased, shard uint32) { r.Confirm(shard, 5) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, store := newConfirmed(t)
			shard := r.shardOf("{x}")
			r.serve(t, "{x}", 5, time.Minute)
			r.hold(t, "{x}lock", "holder", time.Hour)
			wait := r.beginWait(t.Context(), "{x}lock", "waiter")
			r.awaitParked("{x}", 1)
			watch := r.observe(t, "{x}a", 0)
			watch.until(t, 0)
			if raised, err := store.Raise(t.Context(), []storage.Raise{{Shard: shard, Epoch: 6, Incarnation: [16]byte{9}}}); err != nil || !raised[0].OK {
				t.Fatal(raised, err)
			}
			end(r, shard)
			if g := <-wait; !errors.Is(g.err, failure.NotOwner) {
				t.Errorf("the waiter: %+v", g)
			}
			if err := <-watch.end; !errors.Is(err, failure.NotOwner) {
				t.Errorf("the watch: %v", err)
			}
			if got, err := r.counter("{x}a").Get(t.Context()); !errors.Is(err, failure.NotOwner) {
				t.Errorf("a read: %d, %v", got, err)
			}
		})
	}
}

// TestLookBeginsAfterTheTurn checks that a read is not confirmed by a check that was already in
// progress during the read's turn. The read waits for the next check, which confirms all waiting
// reads.
func TestLookBeginsAfterTheTurn(t *testing.T) {
	t.Parallel()
	r, store := newConfirmed(t, func(c *actors.Config) { c.ConfirmAll = true }, actors.SweepSeldom)
	r.serve(t, "{x}", 5, time.Hour)
	for _, key := range []string{"{x}a", "{x}b"} { // makes the grains resident
		if _, err := r.counter(key).Get(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	began, hold := make(chan int), make(chan struct{})
	store.rule(began, hold, false)
	first := begin(get(r.rig, "{x}a"))
	<-began
	second, third := begin(get(r.rig, "{x}a")), begin(get(r.rig, "{x}b"))
	await(r.rig, "{x}", 3)
	hold <- struct{}{}
	if got := <-first; got.err != nil {
		t.Errorf("the first: %+v", got)
	}
	<-began
	unanswered(t, "the second", second)
	unanswered(t, "the third", third)
	// A raise of the epoch after the check has started does not affect that check.
	if raised, err := store.Raise(t.Context(), []storage.Raise{{Shard: r.shardOf("{x}"), Epoch: 6, Incarnation: [16]byte{9}}}); err != nil || !raised[0].OK {
		t.Fatal(raised, err)
	}
	fourth := begin(get(r.rig, "{x}a"))
	await(r.rig, "{x}", 3)
	hold <- struct{}{}
	for _, one := range []<-chan answer{second, third} {
		if got := <-one; got.err != nil {
			t.Errorf("a read that was had before the next owner: %+v", got)
		}
	}
	<-began
	hold <- struct{}{}
	if got := <-fourth; !errors.Is(got.err, failure.NotOwner) {
		t.Errorf("a read after the next owner has come: %+v", got)
	}
	store.rule(nil, nil, false)
}

// TestWitnessAway checks that the node does not give up a shard just because the store cannot
// confirm its epoch.
func TestWitnessAway(t *testing.T) {
	t.Parallel()
	r, store := newConfirmed(t)
	r.serve(t, "{x}", 5, time.Second)
	r.clock.set(time.Hour)
	store.rule(nil, nil, true)
	if _, err := r.counter("{x}a").Get(t.Context()); !errors.Is(err, failure.StoreUnavailable) {
		t.Errorf("a read: %v", err)
	}
	if got, err := r.counter("{x}a").Add(t.Context(), 1); got != 1 || err != nil {
		t.Errorf("a write that was committed: %d, %v", got, err)
	}
	store.rule(nil, nil, false)
	if got, err := r.counter("{x}a").Get(t.Context()); got != 1 || err != nil {
		t.Errorf("a read when it is back: %d, %v", got, err)
	}
}

// TestDrainWithoutALease checks that a drain waits until the calls in progress have been answered.
func TestDrainWithoutALease(t *testing.T) {
	t.Parallel()
	r, store := newConfirmed(t, actors.SweepSeldom)
	r.serve(t, "{x}", 5, time.Second)
	r.clock.set(time.Hour)
	began, hold := make(chan int), make(chan struct{})
	store.rule(began, hold, false)
	read := begin(get(r.rig, "{x}a"))
	<-began
	drained := make(chan error, 1)
	go func() { drained <- r.Drain(context.Background(), r.shardOf("{x}"), 5) }()
	for r.Serving(r.shardOf("{x}")) {
		r.Barrier(r.shardOf("{x}"))
	}
	select {
	case err := <-drained:
		t.Errorf("while a read waits: %v", err)
	default:
	}
	store.rule(nil, nil, false)
	hold <- struct{}{}
	if got := <-read; got.err != nil {
		t.Errorf("a read that was begun: %+v", got)
	}
	if err := <-drained; err != nil {
		t.Error(err)
	}
}

// TestFencedDuringACommit lets a check find another owner while a commit has no verdict yet. The
// commit may have been written, so its writes must not be reported as not applied.
func TestFencedDuringACommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, store := newConfirmed(t)
		r.serve(t, "a", 1, time.Second)
		hold := make(chan struct{})
		store.set(func(f *faultStore) { f.hold = hold })
		ended := begin(add(r.rig, "a"))
		synctest.Wait()
		r.clock.set(time.Second)
		if _, err := store.Raise(t.Context(), []storage.Raise{{Shard: r.shardOf("a"), Epoch: 2, Incarnation: [16]byte{1}}}); err != nil {
			t.Fatal(err)
		}
		if got := <-ended; reasonOf(got.err) != failure.OutcomeUnknown {
			t.Errorf("got %v, want OUTCOME_UNKNOWN", got.err)
		}
		close(hold)
		r.stopInBubble(t)
	})
}

// TestFencedTurnLeavesNoReply submits an operation again with the same request and reply messages,
// as a router does. The first attempt is fenced, and nothing that the first attempt's turn wrote
// into the reply may remain. In this test, such a leftover would suggest that the lock has a second
// holder.
func TestFencedTurnLeavesNoReply(t *testing.T) {
	t.Parallel()
	r, store := newConfirmed(t)
	r.serve(t, "k", 5, time.Minute)
	if _, err := store.Raise(t.Context(), []storage.Raise{{Shard: r.shardOf("k"), Epoch: 6}}); err != nil {
		t.Fatal(err)
	}
	var reply quernv1.LockServiceAcquireResponse
	op := &handles.Operation{Method: invoke.LockAcquire, Key: "k", Request: &quernv1.LockServiceAcquireRequest{Key: "k", Owner: "late", Ttl: durationpb.New(time.Hour)}, Reply: &reply}
	if err := r.Invoke(t.Context(), op); !errors.Is(err, failure.NotOwner) {
		t.Fatalf("under a former epoch: %v", err)
	}
	r.serve(t, "k", 7, time.Minute)
	r.hold(t, "k", "holder", time.Hour)
	if err := r.Invoke(t.Context(), op); err != nil || reply.GetHeld() || reply.GetToken() != 0 {
		t.Errorf("while another one holds the lock: %v, %v", &reply, err)
	}
}

// TestNoHeartbeatWithoutWitness checks that no heartbeat is sent while the epoch cannot be
// confirmed, so that the watcher restarts its watch on another node.
func TestNoHeartbeatWithoutWitness(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, store := newConfirmed(t)
		r.serve(t, "{x}", 5, time.Second)
		watch := r.observe(t, "{x}a", time.Second)
		<-watch.events
		r.clock.set(time.Hour)
		store.rule(nil, nil, true)
		select {
		case e := <-watch.events:
			t.Errorf("unconfirmed: %+v", e)
		case <-time.After(time.Minute):
		}
		store.rule(nil, nil, false)
		if e := <-watch.events; !e.beat {
			t.Errorf("confirmed: %+v", e)
		}
	})
}
