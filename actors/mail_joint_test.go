package actors_test

import (
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/hidden"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/storage"
)

// busyRig has two shards in a joint. The second is in a handler until free is called, so messages wait in its queue.
type busyRig struct {
	aheadRig

	calls sync.WaitGroup
	free  func()
}

func newBusyRig(t *testing.T, more ...grains.Part[inbox]) *busyRig {
	t.Helper()
	freed := make(chan struct{})
	r := &busyRig{free: func() { close(freed) }}
	r.aheadRig = newAheadRig(t, 2, append(more, grains.OnWrite(takeNew, func(*inbox, *grains.Turn, int) (none struct{}, _ error) {
		<-freed
		return none, nil
	}))...)
	r.start(t, func() error { return r.sendNew(t, 0) })
	return r
}

// start begins a call, which must succeed, and lets it get as far as it can.
func (r *busyRig) start(t *testing.T, call func() error) {
	t.Helper()
	r.calls.Go(func() {
		if err := call(); err != nil {
			t.Error(err)
		}
	})
	synctest.Wait()
}

// upTo returns the numbers from 0 to last.
func upTo(last int) []int {
	all := make([]int, last+1)
	for n := range all {
		all[n] = n
	}
	return all
}

// TestJointStoresWhatIsLeftInAQueue lets only the sender's commit succeed before the power fails.
func TestJointStoresWhatIsLeftInAQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const last = 500
		r := newBusyRig(t)
		var commits atomic.Int32
		r.disk.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			if commits.Add(1) == 1 {
				return call.Do()
			}
			return call.Decide(func(storage.Batch) (storage.Status, bool) { return storage.Refused, false })
		})
		r.start(t, func() error {
			_, err := sendNumbers.Call(t.Context(), r, r.keys[0], numbers{To: r.keys[1], First: 1, Last: last})
			if commits.Load() == 0 {
				t.Error("the reply has not waited for the commit")
			}
			return err
		})
		if got := r.MessagesAhead(); got != last+1 {
			t.Errorf("%d messages have been passed, want %d", got, last+1)
		}
		pass(10 * time.Millisecond)
		r.free()
		r.calls.Wait()
		r.LosePower()
		synctest.Wait()
		r.disk.OnCommit(func(call faultstore.Commit) []storage.Verdict { return call.Do() })
		pass(time.Minute)
		r.expectNumbers(t, r.keys[1], upTo(last)...)
	})
}

// TestFloodIsStoredInFewRecords lets a commit find many messages in a queue.
func TestFloodIsStoredInFewRecords(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const last = 900
		r := newBusyRig(t)
		var records atomic.Int64
		r.disk.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			for _, b := range call.Batches {
				records.Add(int64(len(b.Records)))
			}
			return call.Do()
		})
		r.start(t, func() error {
			_, err := sendNumbers.Call(t.Context(), r, r.keys[0], numbers{To: r.keys[1], First: 1, Last: last})
			return err
		})
		pass(10 * time.Millisecond)
		r.free()
		r.calls.Wait()
		r.expectNumbers(t, r.keys[1], upTo(last)...)
		if got := records.Load(); got > 40 {
			t.Errorf("%d messages have taken %d records", last, got)
		}
	})
}

// TestDeliveryFollowsTheCarryover sends a message through the outbox while its receiver is busy with earlier ones.
func TestDeliveryFollowsTheCarryover(t *testing.T) {
	t.Parallel()
	block := grains.Write[string, struct{}]("Inbox", "Block")
	synctest.Test(t, func(t *testing.T) {
		freed := make(chan struct{})
		r := newBusyRig(t, grains.OnWrite(block, func(_ *inbox, t *grains.Turn, to string) (none struct{}, _ error) {
			if to == "" {
				<-freed
			} else {
				block.Send(t, to, "")
			}
			return none, nil
		}))
		send := func(first, last int) {
			r.start(t, func() error {
				_, err := sendNumbers.Call(t.Context(), r, r.keys[0], numbers{To: r.keys[1], First: first, Last: last})
				return err
			})
		}
		send(1, 100)
		r.start(t, func() error {
			_, err := block.Call(t.Context(), r, r.keys[0], r.keys[1])
			return err
		})
		send(101, 500)
		pass(10 * time.Millisecond)
		r.free()
		pass(10 * time.Millisecond)
		send(501, 501)
		pass(10 * time.Millisecond)
		close(freed)
		r.calls.Wait()
		r.expectNumbers(t, r.keys[1], upTo(501)...)
	})
}

// TestDeliveryFollowsItsOwnCopies lets a delivery wait for the carryover. Meanwhile, its sender passes copies of the same
// messages until the joint is full, and the next commit carries those over.
func TestDeliveryFollowsItsOwnCopies(t *testing.T) {
	t.Parallel()
	for range 5 { // in some runs, the receiver enters no joint
		synctest.Test(t, followOwnCopies)
	}
}

func followOwnCopies(t *testing.T) {
	t.Helper()
	type bulk struct {
		To           string
		First, Count int
		Text         string
	}
	const last = 36
	carry := grains.Write[bulk, struct{}]("Inbox", "Carry")
	inboxes := withInboxes(t, grains.OnWrite(carry, func(b *inbox, t *grains.Turn, q bulk) (none struct{}, _ error) {
		if q.To == "" {
			return b.take(t, q.First)
		}
		for i := range q.Count {
			carry.Send(t, q.To, bulk{First: q.First + i, Text: strings.Repeat("x", 25<<10)})
		}
		return none, nil
	}))

	// The steps fill the receiver's carryover. They have their own kind, because their pauses make that kind seem slow.
	var sender, receiver, other string
	next := make(chan struct{})
	begin, step := grains.Write[int, struct{}]("Stepper", "Begin"), grains.Write[int, struct{}]("Stepper", "Step")
	steppers, err := hidden.Of[grains.Kind]().Engines([]*grains.Kind{grains.New("Stepper",
		grains.OnWrite(begin, func(_ *inbox, t *grains.Turn, steps int) (none struct{}, _ error) {
			t.Cancel("none") // loads the inbox
			for n := range steps {
				step.Send(t, receiver, n)
			}
			return none, nil
		}),
		grains.OnWrite(step, func(_ *inbox, t *grains.Turn, n int) (none struct{}, _ error) {
			switch n {
			case 0, 220:
				<-next
			case 200:
				<-next
				takeOld.Send(t, other, n) // opens a joint
			}
			return none, nil
		}))})
	if err != nil {
		t.Fatal(err)
	}
	disk := newFaultStoreOf(4)
	disk.OfferJoints(true)
	r := new(busyRig)
	r.rig = newRig(t, disk, inboxes, func(c *actors.Config) { c.Kinds = append(c.Kinds, steppers...) })
	keys := r.keysApart(3)
	sender = keys[0]
	receiver = keys[1]
	other = keys[2]
	r.loadInboxes(t, keys...)
	beginSteps := func(at string, steps int) {
		r.start(t, func() error {
			_, err := begin.Call(t.Context(), r, at, steps)
			return err
		})
	}
	send := func(from string, q bulk) {
		r.start(t, func() error {
			_, err := carry.Call(t.Context(), r, from, q)
			return err
		})
	}
	endWindowAndResume := func() {
		pass(2 * time.Millisecond)
		next <- struct{}{}
		synctest.Wait()
	}

	beginSteps(receiver, 0)
	beginSteps(other, 900)
	endWindowAndResume() // a commit carries the steps over
	send(sender, bulk{To: receiver, First: 1, Count: last - 1})
	endWindowAndResume() // a commit stores those messages, and their delivery begins to wait
	for range 12 {
		send(other, bulk{To: receiver + "neighbor", Count: 10}) // nearly fills the joint
	}
	send(sender, bulk{To: receiver, First: last, Count: 1})
	endWindowAndResume()
	r.calls.Wait()
	pass(time.Minute)
	r.expectNumbers(t, receiver, upTo(last)...)
}

// TestRollbackDiscardsTheQueue refuses a commit of the receiver that precedes its joint. The sender's call then runs again.
func TestRollbackDiscardsTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const last = 500
		freed, refused := make(chan struct{}), make(chan struct{})
		r := &busyRig{aheadRig: newAheadRig(t, 2, grains.OnWrite(takeNew, func(*inbox, *grains.Turn, int) (none struct{}, _ error) {
			<-freed
			return none, nil
		}))}
		var commits atomic.Int32
		r.disk.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			if commits.Add(1) > 1 {
				return call.Do()
			}
			<-refused
			return call.Decide(func(storage.Batch) (storage.Status, bool) { return storage.Refused, false })
		})
		r.calls.Go(func() { _, _ = takeOld.Call(t.Context(), r, r.keys[1]+"neighbor", 1) })
		synctest.Wait()
		r.start(t, func() error { return r.sendNew(t, 0) })
		r.start(t, func() error {
			_, err := sendNumbers.Call(t.Context(), r, r.keys[0], numbers{To: r.keys[1], First: 1, Last: last})
			return err
		})
		close(refused)
		synctest.Wait()
		close(freed)
		r.calls.Wait()
		pass(time.Minute)
		r.expectNumbers(t, r.keys[1], upTo(last)...)
	})
}

// TestQueuesFitIntoTheirJoint sends far more to a busy shard than a store accepts in one commit.
func TestQueuesFitIntoTheirJoint(t *testing.T) {
	t.Parallel()
	type bulk struct {
		To     string
		Number int
		Text   string
	}
	carry := grains.Write[bulk, struct{}]("Inbox", "Carry")
	synctest.Test(t, func(t *testing.T) {
		const calls, each, most = 40, 20, 6 << 20
		r := newBusyRig(t, grains.OnWrite(carry, func(b *inbox, t *grains.Turn, q bulk) (none struct{}, _ error) {
			if q.To == "" {
				return b.take(t, q.Number)
			}
			for i := range each {
				carry.Send(t, q.To, bulk{Number: q.Number + i, Text: strings.Repeat("x", 25<<10)})
			}
			return none, nil
		}))
		r.disk.OnCommit(func(call faultstore.Commit) []storage.Verdict {
			bytes := 0
			for _, b := range call.Batches {
				for _, record := range b.Records {
					if b.Joint != 0 {
						bytes += len(record.Value)
					}
				}
			}
			if bytes > most {
				t.Errorf("a joint has %d bytes, want at most %d", bytes, most)
			}
			return call.Do()
		})
		for i := range calls {
			r.start(t, func() error {
				_, err := carry.Call(t.Context(), r, r.keys[0], bulk{To: r.keys[1], Number: 1 + i*each})
				return err
			})
		}
		if got := r.MessagesAhead(); got < 100 || got > 170 {
			t.Errorf("%d messages have been passed, want almost 4 MiB of them", got)
		}
		pass(10 * time.Millisecond)
		r.free()
		r.calls.Wait()
		pass(time.Minute)
		r.expectNumbers(t, r.keys[1], upTo(calls*each)...)
	})
}

// TestLoopWaitsForALocalQueue checks that a loop does not outrun its receiver, and that its grain's other messages go on.
func TestLoopWaitsForALocalQueue(t *testing.T) {
	t.Parallel()
	loop := grains.Write[numbers, struct{}]("Inbox", "Loop")
	synctest.Test(t, func(t *testing.T) {
		const last, each = 5000, 250
		var others atomic.Int32
		other := grains.Write[string, struct{}]("Inbox", "Other")
		r := newBusyRig(t,
			grains.OnWrite(loop, func(b *inbox, t *grains.Turn, q numbers) (struct{}, error) {
				if q.First+each <= q.Last {
					defer loop.Send(t, t.Key(), numbers{To: q.To, First: q.First + each, Last: q.Last})
				}
				return b.send(t, numbers{To: q.To, First: q.First, Last: q.First + each - 1})
			}),
			grains.OnWrite(other, func(_ *inbox, t *grains.Turn, to string) (none struct{}, _ error) {
				if to == "" {
					others.Add(1)
				} else {
					other.Send(t, to, "")
				}
				return none, nil
			}))
		r.start(t, func() error {
			_, err := loop.Call(t.Context(), r, r.keys[0], numbers{To: r.keys[1], First: 1, Last: last})
			return err
		})
		r.start(t, func() error {
			_, err := other.Call(t.Context(), r, r.keys[0]+"neighbor", r.keys[0])
			return err
		})
		if got := r.MessagesAhead(); got != each+1 {
			t.Errorf("%d messages have been passed, want only those of the loop's first turn", got)
		}
		pass(60 * time.Millisecond)
		if others.Load() != 1 {
			t.Error("another message of the grain still waits")
		}
		r.free()
		r.calls.Wait()
		pass(time.Minute)
		r.expectNumbers(t, r.keys[1], upTo(last)...)
	})
}

// TestQueueContinuesAfterALostHandler ends the goroutine of the first message of a turn.
func TestQueueContinuesAfterALostHandler(t *testing.T) {
	t.Parallel()
	both := grains.Write[[]string, struct{}]("Inbox", "Both")
	for _, durable := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			store := newMemory()
			if durable {
				disk := newFaultStoreOf(2)
				disk.OfferJoints(true)
				store = disk
			}
			var ran atomic.Int32
			r := newRig(t, store, withInboxes(t,
				grains.OnWrite(both, func(_ *inbox, t *grains.Turn, to []string) (none struct{}, _ error) {
					for _, key := range to {
						takeNew.Send(t, key, 1)
					}
					return none, nil
				}),
				grains.OnWrite(takeNew, func(b *inbox, t *grains.Turn, n int) (struct{}, error) {
					if ran.Add(1) == 1 {
						runtime.Goexit()
					}
					return b.take(t, n)
				})))
			keys := r.keysApart(2)
			to := []string{keys[1], keys[1] + "neighbor"}
			r.loadInboxes(t, keys[0], to[0], to[1])
			began := time.Now()
			if _, err := both.Call(t.Context(), r, keys[0], to); err != nil {
				t.Fatal(err)
			}
			r.expectNumbers(t, to[1], 0, 1)
			if took := time.Since(began); took != 0 {
				t.Errorf("the second message has waited for %v", took)
			}
			pass(time.Minute)
			r.expectNumbers(t, to[0], 0, 1)
		})
	}
}

// TestReplyOfAMessageIsNotChecked returns replies that no caller could get.
func TestReplyOfAMessageIsNotChecked(t *testing.T) {
	t.Parallel()
	asValue, encoded := grains.Write[int, string]("Inbox", "Value"), grains.Write[[]int, string]("Inbox", "Encoded")
	slow := grains.Write[int, string]("Inbox", "Slow")
	tooLarge := strings.Repeat("x", 1<<20)
	synctest.Test(t, func(t *testing.T) {
		var r aheadRig
		r = newAheadRig(t, 2,
			grains.OnWrite(takeNew, func(_ *inbox, t *grains.Turn, _ int) (none struct{}, _ error) {
				asValue.Send(t, r.keys[0], 1)
				encoded.Send(t, r.keys[0], []int{2})
				slow.Send(t, r.keys[0], 3)
				return none, nil
			}),
			grains.OnWrite(asValue, func(b *inbox, _ *grains.Turn, n int) (string, error) {
				b.Got = append(b.Got, n)
				return tooLarge, nil
			}),
			grains.OnWrite(encoded, func(b *inbox, _ *grains.Turn, n []int) (string, error) {
				b.Got = append(b.Got, n...)
				return tooLarge, nil
			}),
			grains.OnWrite(slow, func(b *inbox, _ *grains.SlowTurn, n int) (string, error) {
				b.Got = append(b.Got, n)
				return tooLarge, nil
			}))
		if err := r.sendNew(t, 0); err != nil {
			t.Fatal(err)
		}
		r.expectNumbers(t, r.keys[0], 0, 1, 2, 3)
	})
}
