package messaging

import (
	"math"
	"slices"
	"sync"
)

// transit holds the messages that have been sent since the last commit started. The receiving shards can take those
// that have been offered. The next commit moves all others to their queues, and stores them.
//
// Invariant: the messages to one shard are in order: first those in its queue, then offered, then unoffered.
type transit[M any] struct {
	// The first examined messages of unoffered could not be offered, and passed has their shards. A shard is also in
	// behind if its messages can be offered once its queue has caught up.
	unoffered      []departure[M]
	examined       int
	passed, behind shardSet
	// settled is the number of offered messages, from the first one, that the outbox no longer counts.
	settled int

	// mu protects the fields below. Receivers change only unanswered, declined, and the field taken of a message, so the
	// sender reads everything else without mu. The committer's mutex may be locked while mu is held.
	mu         sync.Mutex
	offered    []departure[M]
	first      uint64 // the Offer of offered[0]
	unanswered int
	declined   shardSet
}

// keptDepartures is the longest list of a transit that is reused after a commit.
const keptDepartures = 4096

// departure is a message in transit.
type departure[M any] struct {
	OutboxEntry[M]

	// after is the number that the receiver must have accepted, or the message would overtake a stored one.
	after uint64
	to    uint32
	taken bool // the message belongs to its receiver
}

// An Offer names a message that an outbox has offered. The receiver must answer the offers of one outbox in order, each
// with [Outbox.Take] or [Outbox.Decline]. It may do so at any later time, because an offer is never used again.
type Offer uint64

// Unexamined reports whether Offer has work to do.
func (o *Outbox[M]) Unexamined() bool { return o.transit.examined < len(o.transit.unoffered) }

// Offer offers the new messages to their shards. It reports whether any of them has to wait for the next commit instead.
func (o *Outbox[M]) Offer() (anyWaits bool) {
	t := &o.transit
	t.mu.Lock()
	old := len(t.offered)
	anyWaits = o.examine()
	t.mu.Unlock()
	for i := old; i < len(t.offered); i++ {
		o.shard.Pass(t.offered[i].to, Offer(t.first+uint64(i)))
	}
	return anyWaits
}

// examine moves the messages that may run ahead from unoffered to offered.
func (o *Outbox[M]) examine() (anyWaits bool) {
	t := &o.transit
	anyQueued := o.n > len(t.offered)-t.settled+len(t.unoffered)
	opened := false
	for _, d := range t.unoffered[t.examined:] {
		var q *OutboxQueue[M]
		if anyQueued {
			q = o.queues[d.to]
		}
		switch {
		case t.passed.has(d.to):
		case t.declined.has(d.to) || !o.shard.MayOffer(d.to, d.Message):
			anyWaits = true
		case q != nil && q.sending < len(q.entries):
			t.behind.add(d.to)
		case !opened && !o.shard.OpenOffers():
			anyWaits = true
		default:
			opened = true
			if q != nil && q.sending > 0 {
				d.after = q.entries[q.sending-1].Number
			}
			t.offered = append(t.offered, d)
			t.unanswered++
			continue
		}
		t.passed.add(d.to)
		t.unoffered[t.examined] = d
		t.examined++
	}
	clear(t.unoffered[t.examined:])
	t.unoffered = t.unoffered[:t.examined]
	return anyWaits
}

// caughtUp is called when a queue has begun to deliver its last messages, so that later ones can follow them.
func (t *transit[M]) caughtUp(to uint32) {
	if t.behind.has(to) {
		t.examineAgain()
	}
}

func (t *transit[M]) examineAgain() {
	t.examined = 0
	clear(t.passed)
	clear(t.behind)
}

// Answer is the result of [Outbox.Take].
type Answer uint8

const (
	// Taken means that the receiver must store or apply the message in its next commit.
	Taken Answer = iota
	// Declined means that the sender stores the message, and all later ones of that commit to the same shard.
	Declined
	// Withdrawn means that the sender has stored the message, or has rolled it back.
	Withdrawn
	// Early means that the message would overtake a delivery, and that the offer still needs an answer.
	Early
)

// Take passes an offered message to its receiver, on whose goroutine it runs. The function accepted returns the
// receiver's [Outbox.Accepted]. That need not be durable, because the joint fails if it is rolled back. The function join
// must put the next commits of both shards into one joint, or return false. The sender's commit cannot start meanwhile.
func (o *Outbox[M]) Take(offer Offer, accepted func() uint64, join func() bool) (message M, _ Answer) {
	t := &o.transit
	t.mu.Lock()
	defer t.mu.Unlock()
	if uint64(offer) < t.first {
		return message, Withdrawn
	}
	d := &t.offered[uint64(offer)-t.first]
	answer := Declined
	switch {
	case t.declined.has(d.to):
	case d.after != 0 && accepted() < d.after:
		return message, Early
	case join():
		message, answer = d.Message, Taken
		d.taken = true
	default:
		t.declined.add(d.to)
	}
	t.unanswered--
	if t.unanswered == 0 {
		o.shard.Answered()
	}
	return message, answer
}

// Decline is like Take for a receiver that cannot join the sender. Any goroutine may call it.
func (o *Outbox[M]) Decline(offer Offer) Answer {
	_, answer := o.Take(offer, func() uint64 { return math.MaxUint64 }, func() bool { return false })
	return answer
}

// Settle stops counting the messages that have been taken, up to the first offered one that has not. It returns their size.
func (o *Outbox[M]) Settle() (bytes int) {
	t := &o.transit
	if len(t.offered) == 0 {
		return 0
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for ; t.settled < len(t.offered) && t.offered[t.settled].taken; t.settled++ {
		e := &t.offered[t.settled].OutboxEntry
		bytes += e.Bytes
		o.count(e, -1)
	}
	if t.settled > len(t.offered)/2 {
		t.offered = slices.Delete(t.offered, 0, t.settled)
		t.first += uint64(t.settled)
		t.settled = 0
	}
	return bytes
}

// withdraw ends all offers, and moves the messages that have not been taken to their queues.
func (o *Outbox[M]) withdraw() {
	t := &o.transit
	if len(t.offered) > 0 {
		o.withdrawOffered()
	}
	if len(t.unoffered) > 0 {
		for _, d := range t.unoffered {
			o.enqueue(d.to, d.OutboxEntry)
		}
		t.unoffered = emptied(t.unoffered)
		t.examineAgain()
	}
}

func (o *Outbox[M]) withdrawOffered() {
	t := &o.transit
	t.mu.Lock()
	defer t.mu.Unlock()
	for i := t.settled; i < len(t.offered); i++ {
		if d := &t.offered[i]; d.taken {
			o.count(&d.OutboxEntry, -1)
		} else {
			o.enqueue(d.to, d.OutboxEntry)
		}
	}
	t.first += uint64(len(t.offered))
	t.offered = emptied(t.offered)
	t.settled = 0
	clear(t.declined)
	if t.unanswered > 0 {
		t.unanswered = 0
		o.shard.Answered()
	}
}

func emptied[M any](list []departure[M]) []departure[M] {
	if cap(list) > keptDepartures {
		return nil
	}
	clear(list)
	return list[:0]
}

// shardSet is a set of shards, with one bit for each.
type shardSet []uint64

func (s *shardSet) has(shard uint32) bool {
	return int(shard/64) < len(*s) && (*s)[shard/64]&(1<<(shard%64)) != 0
}

func (s *shardSet) add(shard uint32) {
	for int(shard/64) >= len(*s) {
		*s = append(*s, 0)
	}
	(*s)[shard/64] |= 1 << (shard % 64)
}
