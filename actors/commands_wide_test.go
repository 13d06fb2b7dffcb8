package actors_test

import (
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// The keys "{x}a", "{y}a" and "{z}a" belong to different shards in all of these tests.

// TestBatchAcrossShards checks that one batch runs the commands of many shards, and that the
// commands on each key run in order.
func TestBatchAcrossShards(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		const keys = 100
		b := start()
		var all []*command
		for i := range 3 * keys {
			all = append(all, commandAdd(strconv.Itoa(i%keys), 1))
		}
		if err := b.run(invoke.Session{}, all[:keys]...); err != nil { // loads the grains
			t.Fatal(err)
		}
		c := b.batch(invoke.Session{}, all)
		if err := b.together(c, all); err != nil {
			t.Fatal(err)
		}
		for i, one := range all {
			if want := int64(2 + i/keys); one.left || one.value() != want || c.List[i].Epoch != b.epoch(one.key) {
				t.Fatalf("command %d: got %d, %v, left %t, epoch %d; want %d", i, one.value(), one.err, one.left, c.List[i].Epoch, want)
			}
		}
	})
}

// TestLocksInABatch checks that the operations of a lock run in a batch, and that a release there
// wakes a waiter. An Acquire that may wait is left to the caller, even if it would not have to wait.
func TestLocksInABatch(t *testing.T) {
	t.Parallel()
	acquire := func(owner string, wait time.Duration) *command {
		return &command{method: invoke.LockAcquire, key: "l", reply: new(quernv1.LockServiceAcquireResponse), request: &quernv1.LockServiceAcquireRequest{
			Key: "l", Owner: owner, Ttl: durationpb.New(time.Minute), Wait: durationpb.New(wait),
		}}
	}
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		b := start(withLock)
		token := b.hold(t, "l", "first", time.Minute)
		waiter := b.beginWait(t.Context(), "l", "second")
		b.awaitParked("l", 1)
		release := &command{
			method: invoke.LockRelease, key: "l", reply: new(quernv1.LockServiceReleaseResponse),
			request: &quernv1.LockServiceReleaseRequest{Key: "l", Token: token},
		}
		all := []*command{acquire("third", time.Hour), acquire("fourth", 0), acquire("first", time.Hour), release}
		if err := b.together(b.batch(invoke.Session{}, all), all); err != nil || !all[0].left || all[1].left || !all[2].left || release.left || release.err != nil {
			t.Fatalf("got %v, %v; left to the caller: %t, %t, %t, %t", err, release.err, all[0].left, all[1].left, all[2].left, release.left)
		}
		if got, _ := all[1].reply.(*quernv1.LockServiceAcquireResponse); got.GetHeld() || got.GetWaiters() != 1 {
			t.Errorf("the attempt on the held lock got %v, want 1 waiter", got)
		}
		if got := <-waiter; !got.Held || got.err != nil {
			t.Errorf("the waiter got %+v", got)
		}
	})
}

// TestRepliesOfABatchAreBounded checks that the limit on the size of the replies applies to a whole
// batch, also if its parts run separately.
func TestRepliesOfABatchAreBounded(t *testing.T) {
	t.Parallel()
	b := &batcher{rig: newRig(t, newMemory(), withMap), queued: true}
	var all []*command
	for _, key := range []string{"{y}a", "{x}a"} {
		if err := b.single(invoke.Session{}, commandPut(key, string(make([]byte, 60<<10)))); err != nil {
			t.Fatal(err)
		}
		for range 10 {
			all = append(all, &command{method: invoke.MapGet, key: key, request: &quernv1.MapServiceGetRequest{Key: key}, reply: new(quernv1.MapServiceGetResponse)})
		}
	}
	if err := b.together(b.batch(invoke.Session{}, all), all); err != nil {
		t.Fatal(err)
	}
	if ran := len(slices.DeleteFunc(all, func(one *command) bool { return one.left })); ran < 5 || ran > 6 {
		t.Errorf("%d commands ran in the batch, want 5, or 6 if the parts ran at the same time", ran)
	}
}

// TestBusyShardInABatch checks that the other shards' commands finish while one shard is busy.
func TestBusyShardInABatch(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		b := start()
		all := []*command{commandAdd("{x}a", 1), commandAdd("{y}a", 1), commandAdd("{x}a", 1)}
		if err := b.run(invoke.Session{}, all[:2]...); err != nil {
			t.Fatal(err)
		}
		c := b.batch(invoke.Session{}, all)
		done, _ := c.Done.(finishes)
		busy, free := make(chan struct{}), make(chan struct{})
		go b.WhileBusy(b.shardOf("{x}"), func() {
			close(busy)
			<-free
		})
		<-busy
		b.SubmitCommands(c, placesOf(c))
		if got := <-done; got != 1 {
			t.Errorf("command %d finished while its shard was busy", got)
		}
		close(free)
		done.next(2)
		take(c, all)
		if !slices.Equal(valuesOf(all), []int64{2, 2, 3}) {
			t.Errorf("got %v", valuesOf(all))
		}
	})
}

// TestShardRestartsInABatch makes a shard panic in the middle of its part. The outcome of that part's
// writes is unknown, and the shards before and after it are not affected.
func TestShardRestartsInABatch(t *testing.T) {
	t.Parallel()
	eachWay(t, func(t *testing.T, start starter) {
		t.Helper()
		b := start(withRogue)
		if err := b.run(invoke.Session{}, commandAdd("{y}a", 1), commandRogue("{x}a", 1), commandAdd("{z}a", 1)); err != nil {
			t.Fatal(err)
		}
		all := []*command{commandAdd("{y}a", 1), commandRogue("{x}a", deltaBreaks), commandRogue("{x}a", 1), commandAdd("{z}a", 1)}
		if err := b.together(b.batch(invoke.Session{}, all), all); err != nil || !slices.Equal(valuesOf(all), []int64{2, 0, 0, 2}) ||
			reasonOf(all[1].err) != failure.OutcomeUnknown || reasonOf(all[2].err) != failure.OutcomeUnknown {
			t.Errorf("got %v, %v, %v, %v", err, valuesOf(all), all[1].err, all[2].err)
		}
		if again := commandRogue("{x}a", 0); b.run(invoke.Session{}, again) != nil || again.err != nil || again.value() > 1 {
			t.Errorf("after the restart: %d, %v", again.value(), again.err)
		}
	})
}

// TestCommitOfOneShardFails checks that a failed commit affects only the commands of its own shard,
// in all batches that wait for that commit.
func TestCommitOfOneShardFails(t *testing.T) {
	t.Parallel()
	for name, row := range map[string]struct {
		status storage.Status
		want   failure.Reason // 0 if the write is left to the caller
	}{
		"refused": {storage.Refused, failure.Overloaded},
		"unclear": {storage.Unclear, failure.OutcomeUnknown},
		"fenced":  {storage.Fenced, 0},
	} {
		store := newFaultStore()
		b := &batcher{rig: newRig(t, store)}
		if err := b.run(invoke.Session{}, commandAdd("{x}a", 1), commandAdd("{y}a", 1)); err != nil {
			t.Fatal(err)
		}
		hold := make(chan struct{})
		store.set(func(f *faultStore) {
			f.hold = hold
			f.verdict = func(of storage.Batch) storage.Status {
				if of.Shard == b.shardOf("{x}") {
					return row.status
				}
				return storage.Done
			}
		})
		var checks []func()
		for round := range int64(3) {
			all := []*command{commandAdd("{x}a", 1), commandAdd("{y}a", 1), commandGet("{x}a")}
			c := b.batch(invoke.Session{}, all)
			done := b.submit(c)
			b.Barrier(b.shardOf("{x}"))
			b.Barrier(b.shardOf("{y}"))
			if len(done) > 0 {
				t.Errorf("%s: a command finished before its commit", name)
			}
			checks = append(checks, func() {
				done.next(len(all))
				take(c, all)
				if reasonOf(all[0].err) != row.want || all[0].left != (row.want == 0) || all[1].value() != 2+round || !all[2].left {
					t.Errorf("%s, batch %d: got %v (left %t), %d and left %t", name, round, all[0].err, all[0].left, all[1].value(), all[2].left)
				}
			})
		}
		close(hold)
		for _, check := range checks {
			check()
		}
	}
}

// TestLeasesOfABatch ends the lease of one shard before the batch's replies are checked. That shard's
// write has an unknown outcome, its read is left to the caller, and the other shard is not affected.
func TestLeasesOfABatch(t *testing.T) {
	t.Parallel()
	for _, queued := range []bool{false, true} {
		r := newLeased(t, newMemory())
		r.serve(t, "{x}", 1, time.Second)
		r.serve(t, "{y}", 1, time.Hour)
		b := &batcher{rig: r.rig, queued: queued}
		all := []*command{commandAdd("{y}a", 1), commandAdd("{x}a", 1), commandGet("{x}a")}
		if err := b.run(invoke.Session{}, all...); err != nil {
			t.Fatal(err)
		}
		r.clock.set(time.Second)
		if err := b.together(b.batch(invoke.Session{}, all), all); err != nil || all[0].value() != 2 || reasonOf(all[1].err) != failure.OutcomeUnknown || !all[2].left {
			t.Errorf("queued %t: got %v, %d, %v, left %t", queued, err, all[0].value(), all[1].err, all[2].left)
		}
		if err := b.together(b.batch(invoke.Session{}, all), all); err != nil || !all[1].left {
			t.Errorf("queued %t: a write ran although the lease was known to have ended: %v", queued, err)
		}
	}
}

// TestBatchInConfirmedMode checks that a read in a batch is answered without a lease only if the
// store confirms the shard's epoch.
func TestBatchInConfirmedMode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		r, store := newConfirmed(t, actors.SweepSeldom)
		r.serve(t, "{x}", 1, time.Second)
		b := &batcher{rig: r.rig}
		if err := b.run(invoke.Session{}, commandAdd("{x}a", 1)); err != nil {
			t.Fatal(err)
		}
		r.clock.set(time.Second)
		read := []*command{commandGet("{x}a")}
		synctest.Wait()
		if err := b.together(b.batch(invoke.Session{}, read), read); err != nil || read[0].left || read[0].value() != 1 {
			t.Errorf("the confirmed read got %v, %d, left %t", err, read[0].value(), read[0].left)
		}
		if _, err := store.Raise(t.Context(), []storage.Raise{{Shard: r.shardOf("{x}"), Epoch: 2, Incarnation: [16]byte{1}}}); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if err := b.together(b.batch(invoke.Session{}, read), read); err != nil || !read[0].left {
			t.Errorf("the read was answered although another node owns the shard: %v", err)
		}
		r.stopInBubble(t)
	})
}
