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
	blocks            map[uint32]*[record.TakenBlock]*Origin // nil until the outbox is loaded
}

// From returns the record of the messages from a shard. The outbox must be loaded.
func (o *Outbox[M]) From(shard uint32) *Origin { return o.origins.of(shard) }

func (l *origins) of(shard uint32) *Origin {
	block := l.blocks[shard/record.TakenBlock]
	if block == nil {
		block = new([record.TakenBlock]*Origin)
		l.blocks[shard/record.TakenBlock] = block
	}
	place := &block[shard%record.TakenBlock]
	if *place == nil {
		*place = &Origin{list: l, from: shard}
	}
	return *place
}

// Has reports whether the shard has accepted a message.
func (from *Origin) Has(number uint64) bool { return number <= from.highest }

// Accept reports whether a message is new. If so, the next commit records its number, and must also store
// the message.
func (from *Origin) Accept(number uint64) bool {
	if from.Has(number) {
		return false
	}
	from.highest = number
	if from.pending&Dirty == 0 {
		from.pending |= Dirty
		from.list.dirty = append(from.list.dirty, from)
	}
	return true
}

// Pending returns the commits for which the acknowledgment of a delivery must wait, even if all its messages
// were repeated.
func (from *Origin) Pending() Pending { return from.pending }

func (l *origins) install(taken record.Taken) {
	l.blocks = make(map[uint32]*[record.TakenBlock]*Origin)
	for shard, number := range taken {
		from := l.of(shard)
		from.highest, from.stored = number, number
	}
}

// encode stores the numbers that have changed. Unless inBlocks is set, it writes the records that release 0.10.0 reads.
func (l *origins) encode(b *commit.Buffer, inBlocks bool) {
	for _, from := range l.dirty {
		switch {
		case from.pending&Dirty == 0: // its block has been written
		case inBlocks:
			l.encodeBlock(b, from.from)
		default:
			start := len(b.Arena)
			b.Arena = record.AppendTakenKey(b.Arena, from.from)
			middle := len(b.Arena)
			b.Arena = binary.BigEndian.AppendUint64(b.Arena, from.highest)
			b.Add(start, middle, false)
			from.encoded()
		}
	}
	l.committing, l.dirty = l.dirty, l.committing
}

// encodeBlock stores the numbers of all shards in the block of the given one.
func (l *origins) encodeBlock(b *commit.Buffer, shard uint32) {
	start := len(b.Arena)
	b.Arena = record.AppendTakenBlockKey(b.Arena, shard)
	middle := len(b.Arena)
	for _, from := range l.blocks[shard/record.TakenBlock] {
		if from != nil && from.highest > 0 {
			b.Arena = record.AppendTaken(b.Arena, from.from, from.highest)
			from.encoded()
		}
	}
	b.Add(start, middle, false)
}

// encoded notes that the commit that is starting has the number.
func (from *Origin) encoded() {
	if from.pending&Dirty != 0 {
		from.committing = from.highest
		from.pending = Committing
	}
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
