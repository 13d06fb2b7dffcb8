package messaging_test

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
)

func TestMessagesLeaveInOrderOnceTheyAreDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, "a", "b", "c", "d")
		s.add(2, "x", "y"+strings.Repeat(".", messaging.DeliveryBytes))
		s.startCommit()
		s.add(1, "e")
		s.expect("during the commit", "")
		s.endCommit()
		s.expect("after the commit", "abc x")
		s.finish(0, nil)
		s.finish(0, nil)
		s.expect("after the first batches", "d y")
		s.box.HurryDeletions()
		s.commit()
		s.expect("after the second commit", "d y")

		s = s.restart()
		s.Run()
		if got := s.send(); got != "de y" && got != "y de" {
			t.Errorf("the next activation sends %q", got)
		}
	})
}

func TestRollbackRemovesTheMessagesThatAreNotDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, "a")
		s.commit()
		s.add(1, "b")
		s.startCommit()
		s.add(1, "c")
		s.rollback()
		if !slices.Equal(s.released, []string{"b", "c"}) || s.box.Changed() {
			t.Errorf("released %q, and Changed is %t", s.released, s.box.Changed())
		}
		s.add(1, "d")
		s.commit()
		s.expect("after the next commit", "ad")
	})
}

func TestDeletionsOutlastARollback(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, "a")
		s.commit()
		s.expect("after the commit", "a")
		s.finish(0, nil)
		s.startCommit()
		if got := s.box.HurryDeletions(); got != messaging.Committing {
			t.Errorf("during the commit, the deletions are %b", got)
		}
		s.rollback()
		if got := s.box.HurryDeletions(); got != messaging.Dirty || !s.box.Changed() {
			t.Errorf("after the rollback, the deletions are %b, and Changed is %t", got, s.box.Changed())
		}
		s.commit()
		if got := s.box.HurryDeletions(); got != 0 {
			t.Errorf("after the next commit, the deletions are %b", got)
		}
		s = s.restart()
		s.Run()
		s.expect("in the next activation", "")
	})
}

func TestStoreThatIsNotDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, messaging.OutboxConfig{MaxMessages: 1})
		s.add(1, "x")
		s.expect("before a commit", "x")
		s.finish(0, nil)
		var empty commit.Buffer
		if err := s.box.Encode(&empty); err != nil || len(empty.Records) > 0 {
			t.Errorf("a message that has been delivered is committed with %d records: %v", len(empty.Records), err)
		}

		s.add(1, "a", "b")
		s.expect("after a commit without records", "a")
		s.finish(0, nil)
		s.startCommit()
		if n := len(s.inFlight.Records); n != 1 {
			t.Errorf("the commit has %d records, want only the message that is not delivered", n)
		}
		s.endCommit()

		s.add(1, unencodable)
		if s.box.Encode(new(commit.Buffer)) == nil {
			t.Fatal("Encode has succeeded")
		}
		s.rollback()
		s.commit()
		if s.box.Len() != 2 {
			t.Errorf("%d messages are left after the rollback, want 2", s.box.Len())
		}
	})
}

func TestFailedDeliveryIsRepeatedAfterAGrowingDelay(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		failFor := func(delay time.Duration, batch string) {
			t.Helper()
			s.finish(0, faultstore.ErrInjected)
			s.Advance(delay - time.Millisecond)
			s.expect("during the delay", "")
			s.Advance(time.Millisecond)
			s.expect("after the delay", batch)
		}
		s.add(1, "a", "b", "c", "d")
		s.commit()
		s.send()
		for failures := range 31 {
			failFor(min(50*time.Millisecond<<failures, 2*time.Second), "abc")
		}
		early := s.Logged()
		failFor(2*time.Second, "abc")
		if early != "" || !strings.Contains(s.Logged(), "cannot deliver messages") {
			t.Errorf("the log is %q and then %q", early, s.Logged())
		}
		s.finish(0, nil)
		s.send()
		failFor(50*time.Millisecond, "d")
	})
}

// TestMessagesOfAFailedLoadKeepTheirPlace also has a message that is both in memory and in the store when
// the load succeeds.
func TestMessagesOfAFailedLoadKeepTheirPlace(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, "a")
		s.commit()
		s.Store.OnScan(func(faultstore.Scan) error { return faultstore.ErrInjected })
		s = s.restart()
		s.add(1, "b")
		s.commit()
		s.Run()
		s.Store.OnScan(nil)
		s.expect("after the failed load", "")
		s.Advance(time.Second)
		s.send()
		s.Run()
		s.expect("after the second load", "ab")
		if len(s.loads) != 2 || !errors.Is(s.loads[0], faultstore.ErrInjected) {
			t.Errorf("the loads have ended with %v", s.loads)
		}
	})
}

func TestUnreadableMessageFailsTheLoad(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, undecodable, "b")
		s.commit()
		s = s.restart()
		s.Run()
		if s.box.Loaded() || s.loads[0] == nil {
			t.Errorf("Loaded is %t after %v", s.box.Loaded(), s.loads)
		}
	})
}

func TestAcceptedNumbersShareTheFateOfTheirCommit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		accept := func(number uint64, want bool, pending messaging.Pending) {
			t.Helper()
			from := s.box.From(7)
			if got := from.Accept(number); got != want || from.Pending() != pending {
				t.Fatalf("number %d: accepted is %t with Pending %b, want %t with %b", number, got, from.Pending(), want, pending)
			}
		}
		accept(5, true, messaging.Dirty)
		s.startCommit()
		accept(5, false, messaging.Committing)
		accept(6, true, messaging.Dirty|messaging.Committing)
		s.endCommit()
		accept(6, false, messaging.Dirty)
		s.startCommit()
		s.rollback()
		accept(5, false, 0)
		accept(6, true, messaging.Dirty)

		s = s.restart()
		s.Run()
		accept(5, false, 0)
		accept(6, true, messaging.Dirty)
	})
}

func TestPauseLastsUntilItsEndIsDurable(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, "a")
		s.commit()
		s.box.SetPaused(true)
		s.expect("after the turn that pauses", "")
		s.commit()
		s = s.restart()
		s.Run()
		s.expect("in the next activation", "")
		s.box.SetPaused(false)
		s.startCommit()
		s.expect("during the commit of the resumption", "")
		if !s.endCommit() {
			t.Error("the commit does not report the resumption")
		}
		s.expect("after that commit", "a")
	})
}

func TestImposedPauseOutlastsARollback(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.box.Impose()
		s.startCommit()
		s.rollback()
		s.add(1, "a")
		s.commit()
		s.expect("after the rollback", "")
		s = s.restart()
		s.Run()
		s.expect("in the next activation", "")
	})
}

func TestDrop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		number := s.add(1, "a", "b")
		s.add(1, "c")
		s.commit()
		drop := func(when string, want error) {
			t.Helper()
			if err := s.box.Drop(1, number); !errors.Is(err, want) {
				t.Fatalf("%s: got %v, want %v", when, err, want)
			}
		}
		drop("without a pause", messaging.ErrNotPaused)
		s.send()
		s.box.SetPaused(true)
		s.commit()
		drop("during a batch", messaging.ErrInFlight)
		s.finish(0, faultstore.ErrInjected)

		// If this drop succeeded, a second resumption would let the message leave before its deletion.
		s.box.SetPaused(false)
		s.startCommit()
		s.box.SetPaused(true)
		drop("while a resumption is being committed", messaging.ErrInFlight)
		s.endCommit()
		drop("before the new pause is durable", messaging.ErrInFlight)
		s.commit()

		drop("during a durable pause", nil)
		drop("for the second time", nil)
		s.box.SetPaused(false)
		s.commit()
		s.Advance(time.Second)
		s.expect("after the resumption", "ac")
	})
}
