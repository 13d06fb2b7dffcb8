package actors_test

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/reach"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage"
)

// An inbox is the state of a grain that sends numbers and records the numbers that it receives.
type inbox struct{ Got []int }

// This request asks a grain to send the numbers from First to Last.
type numbers struct {
	To          string
	First, Last int
	// If New is set, the numbers are sent to a method that only the new program has.
	New bool
}

var (
	sendNumbers = grains.Write[numbers, struct{}]("Inbox", "Send")
	takeOld     = grains.Write[int, struct{}]("Inbox", "Old")
	takeNew     = grains.Write[int, struct{}]("Inbox", "New")
	gotNumbers  = grains.Read[struct{}, []int]("Inbox", "Got")
	// sendAhead belongs to another kind, which may therefore send to a method that Inbox lacks.
	sendAhead = grains.Write[numbers, struct{}]("Sender", "Send")
)

func (*inbox) send(t *grains.Turn, q numbers) (none struct{}, err error) {
	method := takeOld
	if q.New {
		method = takeNew
	}
	for n := q.First; n <= q.Last; n++ {
		method.Send(t, q.To, n)
	}
	return none, nil
}

func (b *inbox) take(_ *grains.Turn, n int) (none struct{}, err error) {
	b.Got = append(b.Got, n)
	return none, nil
}

func (b *inbox) got(*grains.View, struct{}) ([]int, error) { return b.Got, nil }

// withInboxes makes a runtime serve the kind Inbox. The kind has the methods of the old program,
// plus any parts that are given.
func withInboxes(t *testing.T, more ...grains.Part[inbox]) func(*actors.Config) {
	t.Helper()
	kinds, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{
		grains.New("Inbox", append(more,
			grains.OnWrite(sendNumbers, (*inbox).send),
			grains.OnWrite(takeOld, (*inbox).take),
			grains.OnRead(gotNumbers, (*inbox).got))...),
		grains.New("Sender", grains.OnWrite(sendAhead, (*inbox).send)),
	})
	if err != nil {
		t.Fatal(err)
	}
	return func(c *actors.Config) { c.Kinds = kinds }
}

// pass lets virtual time pass.
func pass(d time.Duration) { time.Sleep(d) }

// switchedCarrier rejects deliveries until the test opens the carrier, and then records the
// requests in the deliveries.
type switchedCarrier struct {
	mu      sync.Mutex
	open    bool
	carried []int
}

func (c *switchedCarrier) Carry(_ context.Context, _, _ uint32, _ []uint64, messages [][]byte, done func([]*quernv1.PeerBacklog, error)) {
	go func() { done(nil, c.carry(messages)) }()
}

func (c *switchedCarrier) carry(messages [][]byte) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.open {
		return errors.New("the receiver's shard has no owner")
	}
	for _, b := range messages {
		var (
			m storev1.MessageRecord
			n int
		)
		if err := proto.Unmarshal(b, &m); err != nil {
			return err
		}
		if err := json.Unmarshal(m.GetRequest(), &n); err != nil {
			return err
		}
		c.carried = append(c.carried, n)
	}
	return nil
}

// TestShardReturnsToItsFormerOwner checks that a process keeps nothing of the outbox of a shard
// that has moved away, even if a delivery was waiting for a retry at that time.
func TestShardReturnsToItsFormerOwner(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store, carrier := newFaultStore(), new(switchedCarrier)
		carries := func(c *actors.Config) { c.Carrier = carrier }
		a, b := newLeased(t, store, withInboxes(t), carries), newLeased(t, store, withInboxes(t), carries)
		for i, owner := range []leased{a, b, a} {
			n := i + 1
			owner.serve(t, "ann", uint64(n), time.Hour)
			if _, err := sendNumbers.Call(t.Context(), owner, "ann", numbers{To: "bob", First: n, Last: n}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if n < 3 {
				owner.Revoke(owner.shardOf("ann"), uint64(n))
				pass(time.Second)
			}
		}
		carrier.mu.Lock()
		carrier.open = true
		carrier.mu.Unlock()
		pass(time.Second)
		carrier.mu.Lock()
		defer carrier.mu.Unlock()
		if want := []int{1, 2, 3}; !slices.Equal(carrier.carried, want) {
			t.Errorf("the messages %v were carried, want %v", carrier.carried, want)
		}
	})
}

// TestMessagesWaitForAMissingMethod sends a message to a method that the program on the owning node
// lacks. The message must be neither overtaken nor returned, no matter how long it waits or how
// many later messages are queued.
func TestMessagesWaitForAMissingMethod(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		behind int
		wait   time.Duration
	}{"for long": {2, 20 * time.Minute}, "with a backlog": {1200, time.Second}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				store := newFaultStore()
				old := newLeased(t, store, withInboxes(t), actors.SweepSeldom)
				old.serve(t, "{s}ann", 1, time.Hour)
				last := 1 + c.behind
				for _, q := range []numbers{{First: 1, Last: 1, New: true}, {First: 2, Last: last / 2}, {First: last/2 + 1, Last: last}} {
					q.To = "{s}bob"
					if _, err := sendAhead.Call(t.Context(), old, "{s}ann", q); err != nil {
						t.Fatal(err)
					}
				}
				pass(c.wait)
				old.Revoke(old.shardOf("{s}ann"), 1)

				upgraded := newLeased(t, store, withInboxes(t, grains.OnWrite(takeNew, (*inbox).take)))
				upgraded.serve(t, "{s}ann", 2, time.Hour)
				pass(10 * time.Second)
				got, err := gotNumbers.Call(t.Context(), upgraded, "{s}bob", struct{}{})
				if err != nil || len(got) != last || !slices.IsSorted(got) {
					t.Errorf("%d of %d messages arrived, the first ones as %v: %v", len(got), last, got[:min(5, len(got))], err)
				}
			})
		})
	}
}

// TestWaitingForAKindIsNoFailure lets a message arrive while a node works through the backlog that a node without
// the kind has left. Its sender's earlier messages are still marked as stuck, but it must not return.
func TestWaitingForAKindIsNoFailure(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		onlySenders := func(c *actors.Config) {
			c.Kinds = slices.DeleteFunc(c.Kinds, func(k actors.Kind) bool { return k.Name() == "Inbox" })
		}
		old := newLeased(t, store, withInboxes(t), onlySenders)
		old.serve(t, "{s}ann", 1, time.Hour)
		send := func(via leased, q numbers) {
			q.To = "{s}bob"
			if _, err := sendAhead.Call(t.Context(), via, "{s}ann", q); err != nil {
				t.Fatal(err)
			}
		}
		send(old, numbers{New: true})
		send(old, numbers{First: 1, Last: 10})
		old.Revoke(old.shardOf("{s}ann"), 1)

		began, proceed := make(chan struct{}), make(chan struct{})
		slow := grains.OnWrite(takeNew, func(*inbox, *grains.SlowTurn, int) (none struct{}, err error) {
			close(began)
			<-proceed
			return none, nil
		})
		upgraded := newLeased(t, store, withInboxes(t, slow), func(c *actors.Config) { c.Mail.Backlog = 4 })
		upgraded.serve(t, "{s}ann", 2, time.Hour)
		<-began
		send(upgraded, numbers{First: 11, Last: 11})
		close(proceed)
		pass(time.Second)
		got, err := gotNumbers.Call(t.Context(), upgraded, "{s}bob", struct{}{})
		if err != nil || len(got) != 11 {
			t.Errorf("the messages %v arrived, want 1 to 11: %v", got, err)
		}
	})
}

// TestRefusedCommitKeepsMessagesUnderAnotherName starts with messages that a node has stored under
// a kind's new name. It checks that the messages are not lost if the store refuses a commit while
// the messages are being moved to the grain's inbox.
func TestRefusedCommitKeepsMessagesUnderAnotherName(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var (
			tell   = grains.Write[int, struct{}]("Inbox", "Tell")
			take   = grains.Write[int, struct{}]("Box", "Take")
			gotNow = grains.Read[struct{}, []int]("Box", "Got")
		)
		store := newFaultStore()
		old := newLeased(t, store, withInboxes(t, grains.OnWrite(tell, func(_ *inbox, t *grains.Turn, n int) (none struct{}, err error) {
			take.Send(t, "{s}bob", n)
			return none, nil
		})))
		old.serve(t, "{s}ann", 1, time.Hour)
		if _, err := tell.Call(t.Context(), old, "{s}ann", 1); err != nil {
			t.Fatal(err)
		}
		old.Revoke(old.shardOf("{s}ann"), 1)

		kinds, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{grains.New("Box",
			grains.OnWrite(take, (*inbox).take), grains.OnRead(gotNow, (*inbox).got)).StoredAs("Inbox")})
		if err != nil {
			t.Fatal(err)
		}
		renamed := newLeased(t, store, func(c *actors.Config) { c.Kinds = kinds })
		hold, refused := make(chan struct{}), reach.Mark(t, "a refused commit")
		store.set(func(f *faultStore) {
			f.hold = hold
			f.verdict = func(storage.Batch) storage.Status {
				refused()
				return storage.Refused
			}
		})
		renamed.serve(t, "{s}ann", 2, time.Hour)
		go func() { _, _ = take.Call(t.Context(), renamed, "{s}carl", 0) }()
		pass(time.Second) // The message is moved while that call's commit is in flight.
		store.set(func(f *faultStore) { f.hold, f.verdict = nil, nil })
		close(hold)
		pass(time.Second)
		if got, err := gotNow.Call(t.Context(), renamed, "{s}bob", struct{}{}); err != nil || !slices.Equal(got, []int{1}) {
			t.Errorf("the messages %v arrived, want [1]: %v", got, err)
		}
	})
}

// TestBacklogWaitsAfterARefusedCommit checks that a shard whose store refuses every commit, as on
// a full disk, does not restart the slow handlers of the same messages in a tight loop.
func TestBacklogWaitsAfterARefusedCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		old := newLeased(t, store, withInboxes(t))
		old.serve(t, "{s}ann", 1, time.Hour)
		for n, from := range []string{"{s}ann", "{s}carl"} {
			if _, err := sendAhead.Call(t.Context(), old, from, numbers{To: "{s}bob", First: n, Last: n, New: true}); err != nil {
				t.Fatal(err)
			}
		}
		synctest.Wait()
		old.Revoke(old.shardOf("{s}ann"), 1)

		var refused atomic.Int32
		store.set(func(f *faultStore) {
			f.verdict = func(storage.Batch) storage.Status {
				if refused.Add(1) > 300 { // Stop refusing, because a tight loop would keep the bubble's clock from advancing and hang the test.
					return storage.Done
				}
				return storage.Refused
			}
		})
		upgraded := newLeased(t, store, withInboxes(t, grains.OnWrite(takeNew, func(b *inbox, _ *grains.SlowTurn, n int) (struct{}, error) {
			return b.take(nil, n)
		})))
		upgraded.serve(t, "{s}ann", 2, time.Hour)
		pass(3 * time.Second)
		store.set(func(f *faultStore) { f.verdict = nil })
		if n := refused.Load(); n == 0 || n > 100 {
			t.Errorf("%d commits were attempted in 30 sweeps", n)
		}
		pass(time.Second)
		if got, err := gotNumbers.Call(t.Context(), upgraded, "{s}bob", struct{}{}); err != nil || len(got) != 2 {
			t.Errorf("the messages %v arrived, want two: %v", got, err)
		}
	})
}

// TestMessagesStayInOrderAfterAFailedLoad checks that a grain is not loaded again while messages that
// arrived during its failed load are missing from the store.
func TestMessagesStayInOrderAfterAFailedLoad(t *testing.T) {
	t.Parallel()
	for name, queued := range map[string]bool{"commit in flight": false, "next commit": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				store, hold, fail := newFaultStore(), make(chan struct{}), make(chan struct{})
				r := newRig(t, store, withInboxes(t))
				var calls sync.WaitGroup
				send := func(to string, n int) {
					calls.Go(func() {
						if _, err := sendNumbers.Call(t.Context(), r, "{x}ann", numbers{To: to, First: n, Last: n}); err != nil {
							t.Error(err)
						}
					})
					synctest.Wait()
				}
				send("{x}ann", 0)
				store.set(func(f *faultStore) { f.hold = hold })
				if queued {
					send("{x}ann", 0)
				}
				store.set(func(f *faultStore) { f.read = func(uint32) error { <-fail; return errBroken } })
				send("{x}bob", 1)
				store.set(func(f *faultStore) { f.read = nil })
				close(fail)
				synctest.Wait()
				send("{x}bob", 2)
				close(hold)
				calls.Wait()
				pass(time.Minute)
				if got, err := gotNumbers.Call(t.Context(), r, "{x}bob", struct{}{}); err != nil || !slices.Equal(got, []int{1, 2}) {
					t.Errorf("the grain has received %v (%v), want [1 2]", got, err)
				}
			})
		})
	}
}

// TestInboxWithoutTimer checks that a message is delivered although an earlier release has lost the timer of
// its inbox, and that no timer remains afterwards.
func TestInboxWithoutTimer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		r := newRig(t, store, withInboxes(t))
		msg, err := proto.Marshal(&storev1.MessageRecord{
			Kind: "Inbox", Key: "bob", Method: "Old", Request: []byte("7"), SentAtMs: time.Now().UnixMilli(), NextAtMs: time.Now().UnixMilli(),
		})
		if err := errors.Join(err, r.Stop(t.Context())); err != nil {
			t.Fatal(err)
		}
		shard := r.shardOf("bob")
		rows, err := store.Raise(t.Context(), []storage.Raise{{Shard: shard}})
		if err != nil {
			t.Fatal(err)
		}
		stranded := storage.Record{Key: record.AppendMailKey(nil, "Inbox", "bob", 1<<32), Value: msg}
		if v := store.Commit(t.Context(), []storage.Batch{{Shard: shard, Epoch: rows[0].Epoch, Records: []storage.Record{stranded}}}); v[0].Err != nil {
			t.Fatal(v[0].Err)
		}
		pass(time.Hour)
		r = newRig(t, store, withInboxes(t))
		pass(time.Minute)
		if got, err := gotNumbers.Call(t.Context(), r, "bob", struct{}{}); err != nil || !slices.Equal(got, []int{7}) {
			t.Errorf("the grain has received %v (%v), want [7]", got, err)
		}
		_ = store.Scan(t.Context(), shard, []byte{record.TableTimer}, []byte{record.TableTimer + 1}, func(key, _ []byte) bool {
			t.Errorf("the timer %q remains", key)
			return true
		})
	})
}

// TestRenamedKindTakesEachMessageOnce checks the messages that a node stores under a name that it does not
// know. Each of them gives the inbox another timer.
func TestRenamedKindTakesEachMessageOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStore()
		take, got := grains.Write[int, struct{}]("Box", "Old"), grains.Read[struct{}, []int]("Box", "Got")
		relay := grains.Write[int, struct{}]("Inbox", "Relay")
		old := newLeased(t, store, withInboxes(t, grains.OnWrite(relay, func(_ *inbox, t *grains.Turn, n int) (none struct{}, err error) {
			take.Send(t, "{s}bob", n)
			return none, nil
		})))
		old.serve(t, "{s}ann", 1, time.Hour)
		for n := range 3 {
			if _, err := relay.Call(t.Context(), old, "{s}ann", n); err != nil {
				t.Fatal(err)
			}
			pass(time.Second)
		}
		old.Revoke(old.shardOf("{s}ann"), 1)
		kinds, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{grains.New("Box", grains.OnWrite(take, (*inbox).take), grains.OnRead(got, (*inbox).got)).StoredAs("Inbox")})
		if err != nil {
			t.Fatal(err)
		}
		renamed := newLeased(t, store, func(c *actors.Config) { c.Kinds = kinds })
		hold := make(chan struct{})
		store.set(func(f *faultStore) { f.hold = hold })
		renamed.serve(t, "{s}ann", 2, time.Hour)
		pass(time.Second) // all reads end before the first commit
		store.set(func(f *faultStore) { f.hold = nil })
		close(hold)
		pass(time.Second)
		if numbers, err := got.Call(t.Context(), renamed, "{s}bob", struct{}{}); err != nil || !slices.Equal(numbers, []int{0, 1, 2}) {
			t.Errorf("the messages %v arrived, want [0 1 2]: %v", numbers, err)
		}
	})
}

// TestErasureFindsDeliveredMessagesOfAPausedOutbox loads an outbox that still has a message which has arrived, beside one which has not.
func TestErasureFindsDeliveredMessagesOfAPausedOutbox(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		store := newFaultStoreOf(2)
		store.OfferJoints(false)
		r := newRig(t, store, withInboxes(t))
		keys := r.keysApart(2)
		send := func(n int) {
			if _, err := sendNumbers.Call(t.Context(), r, keys[0], numbers{To: keys[1], First: n, Last: n}); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		stored := func() (n int) {
			err := store.Scan(t.Context(), r.shardOf(keys[0]), []byte{record.TableOutbox}, []byte{record.TableOutbox + 1}, func(key, value []byte) bool {
				messages, _ := record.ParseOutbox(key, value)
				n += len(messages)
				return true
			})
			if err != nil {
				t.Fatal(err)
			}
			return n
		}
		send(0)
		r.stopInBubble(t)
		r = newRig(t, store, withInboxes(t), func(cfg *actors.Config) { cfg.Paused = true })
		send(1)
		before := stored()
		if _, err := r.EraseSessionResults(t.Context(), 0); err != nil || before != 2 || stored() != 1 {
			t.Errorf("the erasure has left %d of %d messages, want 1 of 2: %v", stored(), before, err)
		}
		if _, err := r.ResumeGrains(t.Context()); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		r.expectNumbers(t, keys[1], 0, 1)
	})
}
