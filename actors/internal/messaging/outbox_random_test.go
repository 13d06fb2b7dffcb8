package messaging_test

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern/actors/internal/messaging"
	"github.com/quern-io/quern/internal/test/rig/faultstore"
	"github.com/quern-io/quern/internal/test/rig/seeds"
)

// receivers is the number of shards to which a history sends.
const receivers = 2

// model is a sending shard, together with a twin that knows only which messages have been committed.
type model struct {
	*shard

	random *rand.Rand
	// The changes for the next commit, and those of the commit in flight.
	dirty, committing []change
	// want contains the messages whose commits were written, without the dropped ones.
	want [receivers][]uint64
	// got contains the messages that the receivers have accepted.
	got [receivers][]uint64
	// highest is the highest number that has arrived in a delivery.
	highest [receivers]uint64
	taken   int // the number of messages that have run ahead
	copies  int
	away    messaging.Away
}

// change adds a message, or drops it.
type change struct {
	to     uint32
	number uint64
	drops  bool
	copied bool // the receiver has a copy of an earlier message, in a joint with this commit
	ahead  bool // the receiver has the message, in a joint with this commit
}

// TestEveryDurableMessageArrivesOnceAndInOrder runs random histories with refused and unclear commits,
// slow loads, lost deliveries, lost acknowledgments, pauses, drops, erasures, an upgrade, and messages that run ahead.
func TestEveryDurableMessageArrivesOnceAndInOrder(t *testing.T) {
	t.Parallel()
	taken, copies := 0, 0
	for seed := range seeds.Each(t, 300) {
		synctest.Test(t, func(t *testing.T) {
			h := &model{shard: newShard(t, durable), random: rand.New(rand.NewPCG(seed, 0))}
			upgradeAt := h.random.IntN(400) - 200
			for step := range 400 {
				h.storesSingly = step < upgradeAt
				h.act()
				h.send()
			}
			h.drain()
			for to := range receivers {
				if !slices.Equal(h.got[to], h.want[to]) {
					t.Errorf("shard %d has accepted\n%v\nwant\n%v", to, h.got[to], h.want[to])
				}
			}
			h.box.HurryDeletions()
			h.commit()
			if left, _ := h.stored(); len(left) > 0 {
				t.Errorf("the store still has %v", left)
			}
			taken, copies = taken+h.taken, copies+h.copies
			if h.box.Len() != 0 || h.away != (messaging.Away{}) || h.box.Busy() {
				t.Errorf("%d messages are left, %+v count as away, and Busy is %t", h.box.Len(), h.away, h.box.Busy())
			}
		})
	}
	if taken == 0 || copies == 0 {
		t.Errorf("%d messages have run ahead, and %d copies have been passed", taken, copies)
	}
}

func (h *model) act() {
	to := uint32(h.random.IntN(receivers))
	switch action := h.random.IntN(28) - 12; {
	case action < -8:
		h.passed, h.copied = h.noteAhead, h.noteCopy
		if !h.box.Waits() {
			h.box.PassWaiting()
		}
	case action < -2:
		h.answer(to)
	case action < 3:
		h.sendNew(to)
	case action < 7 && h.inFlight == nil:
		h.begin()
	case action < 7:
		h.end(h.random.IntN(6) > 0, h.random.IntN(6) > 0)
	case action < 9 && len(h.batches) > 0:
		arrives := h.random.IntN(4) > 0
		h.deliver(h.random.IntN(len(h.batches)), arrives, arrives && h.random.IntN(3) > 0)
	case action < 12 && h.box.Loaded():
		h.box.SetPaused(h.random.IntN(3) == 0)
	case action < 14:
		h.drop()
	case action < 15:
		h.box.HurryDeletions()
	default:
		h.Advance(time.Second)
	}
}

// answer lets a receiver answer its oldest invitation, or else join without one.
func (h *model) answer(to uint32) {
	joins := h.opened && h.random.IntN(8) > 0
	h.joined[to] = h.joined[to] || joins
	if len(h.invitations[to]) > 0 {
		h.box.Answered(to, h.invitations[to][0], joins)
		h.invitations[to] = h.invitations[to][1:]
	}
}

// noteAhead notes that a message has been passed to its receiver.
func (h *model) noteAhead(to uint32, message string) {
	number, _ := strconv.ParseUint(message, 10, 64)
	h.dirty[slices.Index(h.dirty, change{to: to, number: number})].ahead = true
	h.taken++
}

// noteCopy notes that a copy of a stored message has been passed. It precedes the new messages with higher numbers.
func (h *model) noteCopy(to uint32, number uint64) {
	at := slices.IndexFunc(h.dirty, func(c change) bool { return c.to == to && c.number > number })
	if at < 0 {
		at = len(h.dirty)
	}
	h.dirty = slices.Insert(h.dirty, at, change{to: to, number: number, copied: true})
	h.copies++
}

// sendNew adds a message whose text is its number, unless it is costly.
func (h *model) sendNew(to uint32) {
	number := h.Next()
	message := strconv.FormatUint(number, 10)
	if h.random.IntN(8) == 0 {
		message = costly
	}
	h.dirty = append(h.dirty, change{to: to, number: number})
	if message != costly && h.joined[to] && h.box.MayBypass(to) {
		h.noteAhead(to, message)
		return
	}
	h.box.Add(to, messaging.OutboxEntry[string]{Message: message, Number: number, Bytes: 1, Away: &h.away})
}

func (h *model) begin() {
	h.startCommit()
	h.committing = h.dirty
	h.dirty = nil
}

// end ends the commit in flight. If its outcome is not known, the activation ends too.
func (h *model) end(written, known bool) {
	if written {
		for _, c := range h.committing {
			h.apply(c)
		}
	}
	h.committing = nil
	if written && known {
		h.endCommit()
		return
	}
	h.dirty = nil
	if known {
		h.rollback()
		return
	}
	if written {
		h.Commit(h.inFlight.Records...)
	}
	h.shard = h.restart()
	h.away = messaging.Away{}
}

func (h *model) apply(c change) {
	if c.copied {
		h.accept(c.to, c.number)
		return
	}
	if c.ahead {
		h.got[c.to] = append(h.got[c.to], c.number)
	}
	want := &h.want[c.to]
	if !c.drops {
		*want = append(*want, c.number)
	} else if !slices.Contains(h.got[c.to], c.number) { // it may have arrived with a delivery that was not acknowledged
		*want = slices.DeleteFunc(*want, func(number uint64) bool { return number == c.number })
	}
}

func (h *model) drop() {
	to := uint32(h.random.IntN(receivers))
	var numbers []uint64
	for shard, e := range h.box.All() {
		if shard == to {
			numbers = append(numbers, e.Number)
		}
	}
	if len(numbers) == 0 {
		return
	}
	number := numbers[h.random.IntN(len(numbers))]
	if h.box.Drop(to, number) == nil {
		h.dirty = append(h.dirty, change{to: to, number: number, drops: true})
	}
}

// accept skips a number that is not above the receiver's highest one.
func (h *model) accept(to uint32, number uint64) {
	if number > h.highest[to] {
		h.highest[to] = number
		h.got[to] = append(h.got[to], number)
	}
}

// deliver ends a delivery in flight.
func (h *model) deliver(i int, arrives, acknowledged bool) {
	b := h.batches[i]
	to := b.queue.To()
	for _, e := range b.entries {
		if arrives {
			h.accept(to, e.Number)
		}
	}
	if acknowledged {
		h.finish(i, nil)
	} else {
		h.finish(i, faultstore.ErrInjected)
	}
}

// drain resumes the grains, and delivers all messages without further faults.
func (h *model) drain() {
	if h.inFlight != nil {
		h.end(true, true)
	}
	h.Advance(time.Minute)
	h.box.SetPaused(false)
	h.begin()
	h.end(true, true)
	for h.send() != "" {
		h.deliver(0, true, true)
	}
}
