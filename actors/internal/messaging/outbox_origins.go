package messaging

import (
	"encoding/binary"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
)

// Pending says which commits contain a change that is not durable yet. A reply that depends on the change
// must wait for them.
type Pending uint8

const (
	// Dirty means that the next commit contains a change.
	Dirty Pending = 1 << iota
	// Committing means that the commit in flight contains a change.
	Committing
)

// Origin records which messages the shard has accepted from one other shard.
type Origin struct {
	list *origins
	from uint32
	// highest is the highest accepted number. The commit in flight writes the number committing, and the store
	// has the number stored.
	// Invariant: highest equals stored unless a change is pending.
	highest, committing, stored uint64
	pending                     Pending
}

// origins contains all origins of a shard.
type origins struct {
	// Invariant: these lists contain the origins that are Dirty and Committing, respectively.
	dirty, committing []*Origin
	all               map[uint32]*Origin // nil until the outbox is loaded
}

// From returns the record of the messages from a shard. The outbox must be loaded.
func (o *Outbox[M]) From(shard uint32) *Origin {
	l := &o.origins
	from := l.all[shard]
	if from == nil {
		from = &Origin{list: l, from: shard}
		l.all[shard] = from
	}
	return from
}

// Accept reports whether a message is new. If so, the next commit records its number, and must also store
// the message.
func (from *Origin) Accept(number uint64) bool {
	if number <= from.highest {
		return false
	}
	from.highest = number
	if from.pending&Dirty == 0 {
		from.pending |= Dirty
		from.list.dirty = append(from.list.dirty, from)
	}
	return true
}

// Accepted returns the highest number that the shard has accepted from another one.
func (o *Outbox[M]) Accepted(shard uint32) uint64 {
	if from := o.origins.all[shard]; from != nil {
		return from.highest
	}
	return 0
}

// Pending returns the commits for which the acknowledgment of a delivery must wait, even if all its messages
// were repeated.
func (from *Origin) Pending() Pending { return from.pending }

func (l *origins) install(highest map[uint32]uint64) {
	l.all = make(map[uint32]*Origin, len(highest))
	for shard, number := range highest {
		l.all[shard] = &Origin{list: l, from: shard, highest: number, stored: number}
	}
}

func (l *origins) encode(b *commit.Buffer) {
	for _, from := range l.dirty {
		start := len(b.Arena)
		b.Arena = record.AppendTakenKey(b.Arena, from.from)
		middle := len(b.Arena)
		b.Arena = binary.BigEndian.AppendUint64(b.Arena, from.highest)
		b.Add(start, middle, false)
		from.committing = from.highest
		from.pending = Committing
	}
	l.committing, l.dirty = l.dirty, l.committing
}

func (l *origins) committed() {
	for _, from := range l.committing {
		from.stored = from.committing
		from.pending &^= Committing
	}
	l.committing = l.committing[:0]
}

func (l *origins) rollback() {
	for _, list := range [][]*Origin{l.dirty, l.committing} {
		for _, from := range list {
			from.highest = from.stored
			from.pending = 0
		}
	}
	l.dirty = l.dirty[:0]
	l.committing = l.committing[:0]
}
