package messaging_test

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// expectStored checks the first letters of the stored messages, and the number of their records.
func (s *shard) expectStored(when, want string, wantRecords int) {
	s.t.Helper()
	messages, records := s.stored()
	got := ""
	for _, message := range messages {
		got += message[:1]
	}
	if got != want || records != wantRecords {
		s.t.Fatalf("%s: the store has %q in %d records, want %q in %d", when, got, records, want, wantRecords)
	}
}

func TestParcelsBeginWithTheUpgradeAndNeverEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.storesSingly = true
		s.add(1, "a", "b")
		s.commit()
		s.expectStored("before the upgrade", "ab", 2)
		s.storesSingly = false
		s.add(1, "c")
		s.add(2, "d")
		s.commit()
		s.expectStored("after the upgrade", "abcd", 3)

		s = s.restart()
		s.storesSingly = true // this node has yet to hear of the upgrade
		s.Run()
		if !s.box.StoresParcels() {
			t.Error("the next owner returns to single records")
		}
	})
}

func TestErasureRewritesTheParcelOfAStuckMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, "a")
		s.add(2, strings.Repeat("x", 100))
		s.commit()
		s.expect("after the commit", "a x")
		s.finish(0, nil)
		s.Advance(time.Minute)
		s.commit()
		s.expectStored("before the erasure", "ax", 1)
		s.box.HurryDeletions()
		s.startCommit()
		s.rollback()
		s.commit()
		s.expectStored("after the erasure", "x", 1)
		if pending := s.box.HurryDeletions(); pending != 0 {
			t.Errorf("the deletions are still %b", pending)
		}
		s.finish(0, nil)
		s.commit()
		s.expectStored("after the last delivery", "", 0)
	})
}

func TestStuckMessageDoesNotKeepALargeParcel(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newShard(t, durable)
		s.add(1, strings.Repeat("a", 1000))
		s.add(2, "x")
		s.commit()
		s.send()
		s.finish(0, nil)
		s.commit()
		s.expectStored("at first", "ax", 1)
		s.Advance(time.Second)
		s.commit()
		s.expectStored("after a second", "x", 1)
	})
}

// TestCarriedMessagesAreAcceptedOnceAndInOrder runs random histories with refused and unclear commits.
func TestCarriedMessagesAreAcceptedOnceAndInOrder(t *testing.T) {
	t.Parallel()
	for seed := range seeds.Each(t, 100) {
		synctest.Test(t, func(t *testing.T) {
			h := &carrier{shard: newShard(t, durable), random: rand.New(rand.NewPCG(seed, 0))}
			for range 200 {
				h.act()
				h.send()
			}
			for h.box.Busy() || h.box.Changed() || h.inFlight != nil {
				h.accept(1)
				h.step(true, true, 0)
			}
			h.commit()
			if !slices.Equal(h.durable.accepted, h.durable.carried) || len(h.durable.carried) == 0 {
				t.Errorf("the shard has accepted\n%v\nwant\n%v", h.durable.accepted, h.durable.carried)
			}
			h.expectStored("at the end", "", 0)
		})
	}
}

// carrier is a shard, with the messages that each of its commits has carried over and accepted.
type carrier struct {
	*shard

	random                     *rand.Rand
	dirty, committing, durable struct{ carried, accepted []string }
}

func (h *carrier) act() {
	switch h.random.IntN(5) {
	case 0, 1:
		h.accept(h.random.IntN(4))
	case 2:
		h.box.HurryDeletions()
	default:
		h.step(h.random.IntN(5) > 0, h.random.IntN(5) > 0, h.random.IntN(6))
	}
}

func (h *carrier) accept(most int) {
	left, _ := h.box.Carried()
	for range min(left, most) {
		message, err := h.box.AcceptCarried()
		if err != nil {
			h.t.Fatal(err)
		}
		h.dirty.accepted = append(h.dirty.accepted, message)
	}
}

// step starts a commit that carries a number of messages over, or else ends the commit in flight.
func (h *carrier) step(written, known bool, carried int) {
	if h.inFlight == nil {
		for range carried {
			number := h.Next()
			message := strconv.FormatUint(number, 10)
			h.box.CarryOver(message, number, len(message))
			h.dirty.carried = append(h.dirty.carried, message)
		}
		h.startCommit()
		h.committing = h.dirty
		h.dirty.carried, h.dirty.accepted = nil, nil
		return
	}
	if written {
		h.durable.carried = append(h.durable.carried, h.committing.carried...)
		h.durable.accepted = append(h.durable.accepted, h.committing.accepted...)
	}
	if written && known {
		h.endCommit()
		return
	}
	h.dirty.accepted = nil
	if known {
		h.rollback()
		return
	}
	if written {
		h.Commit(h.inFlight.Records...)
	}
	h.shard = h.restart()
	h.Run()
}
