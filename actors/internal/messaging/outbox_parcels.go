package messaging

import (
	"slices"
	"sync"

	"github.com/quern-io/quern/actors/internal/commit"
	"github.com/quern-io/quern/actors/internal/record"
)

// A commit stores the new messages of all queues together, in parcels; package record has their layout. A parcel is deleted
// once all its messages have left. Until then, a new owner sends them all again, and the receivers skip what they have accepted.
//
// A parcel is rewritten without the messages that have left if an operator drops one, if an erasure asks for it, or if a few
// messages would otherwise keep many others on disk and in memory.

const (
	// parcelBytes is the size from which a commit starts another parcel.
	parcelBytes = 128 << 10
	// A parcel is sparse if at most one in sparseShare of its bytes is still needed. It is then rewritten, unless it becomes
	// empty within sparseMillis.
	sparseShare  = 4
	sparseMillis = 1000
)

// A parcel is a record of the outbox.
type parcel struct {
	key, content []byte // the bytes of content are never changed, because deliveries refer to them
	// count is the number of messages in content. Those that have not left have the number left and the size leftBytes.
	count, left, leftBytes int
	// staleAt is when a commit should rewrite the parcel, by the shard's clock. It is 0 unless the parcel is in parcels.stale.
	staleAt int64
}

// parcels is the state of an outbox's records.
type parcels struct {
	inUse bool // commits may write parcels; see Outbox.StoresParcels
	// stale has the parcels that a commit will delete or rewrite, and replaced those that the commit in flight does.
	stale    []*parcel
	replaced []replacement
	hurried  bool              // stale is a reason for a commit
	parsed   []record.Outgoing // a buffer
}

// replacement is the new content of a parcel, which is nil if the parcel is deleted.
type replacement struct {
	parcel  *parcel
	content []byte
}

// StoresParcels reports whether commits write parcels, and not one record for each message and each accepted number.
func (o *Outbox[M]) StoresParcels() bool {
	o.parcels.inUse = o.parcels.inUse || o.shard.MayStoreParcels()
	return o.parcels.inUse
}

// markStale makes a commit rewrite or delete a parcel, at the given time or later.
func (ps *parcels) markStale(p *parcel, at int64) {
	if p.staleAt == 0 {
		ps.stale = append(ps.stale, p)
		p.staleAt = at
	}
	p.staleAt = min(p.staleAt, at)
}

// atOnce is the earliest time for parcels.markStale.
const atOnce = 1

// release notes that a message is about to leave its queue for good.
func (o *Outbox[M]) release(e *OutboxEntry[M]) {
	p := e.parcel
	if p == nil {
		return
	}
	p.left--
	p.leftBytes -= len(e.Encoded)
	switch {
	case p.left == 0:
		p.content = nil
		o.parcels.markStale(p, atOnce)
	case p.staleAt == 0 && p.leftBytes <= len(p.content)/sparseShare:
		o.parcels.markStale(p, o.shard.Now()+sparseMillis)
	}
}

// HurryDeletions makes the deletion of the messages that have been delivered a reason for a commit. It returns
// the commits that contain such deletions.
func (o *Outbox[M]) HurryDeletions() (pending Pending) {
	ps := &o.parcels
	hurry := func(q *OutboxQueue[M]) {
		for i := range q.entries {
			if p := q.entries[i].parcel; p != nil && p.left < p.count {
				ps.markStale(p, atOnce)
			}
		}
	}
	hurry(&o.carryover.queue)
	for _, q := range o.queues {
		hurry(q)
	}
	if len(ps.stale) > 0 {
		ps.hurried = true
		pending |= Dirty
	}
	if len(ps.replaced) > 0 {
		pending |= Committing
	}
	return pending
}

// encodeStale deletes or rewrites the stale parcels whose time has come, and those with a message that an operator has dropped.
func (o *Outbox[M]) encodeStale(b *commit.Buffer) {
	ps := &o.parcels
	for _, d := range o.dropped {
		if e := d.entry(); e != nil && e.parcel != nil {
			ps.markStale(e.parcel, atOnce)
		}
	}
	ps.hurried = false
	ps.stale = slices.DeleteFunc(ps.stale, func(p *parcel) bool {
		if p.staleAt > max(o.shard.Now(), atOnce) {
			return false
		}
		p.staleAt = 0
		content := o.remainder(p)
		ps.replaced = append(ps.replaced, replacement{p, content})
		addRecord(b, p.key, content)
		return true
	})
}

// remainder returns the content of a parcel without the messages that have left or been dropped.
func (o *Outbox[M]) remainder(p *parcel) (content []byte) {
	if p.left == 0 {
		return nil
	}
	for _, m := range o.parse(p) {
		id := entryID[M]{o.queueTo(m.To), m.Number}
		if id.entry() == nil || slices.Contains(o.dropped, id) {
			continue
		}
		if !record.IsParcelKey(p.key) {
			return p.content
		}
		content = record.BeginOutgoing(content, record.ParcelNumber(p.key), m.To, m.Number)
		start := len(content)
		content = append(content, m.Message...)
		record.EndOutgoing(content, start)
	}
	return content
}

// parse returns the messages in a parcel's content. The list is valid until the next call.
func (o *Outbox[M]) parse(p *parcel) []record.Outgoing {
	ps := &o.parcels
	clear(ps.parsed)
	ps.parsed, _ = record.AppendOutgoing(ps.parsed[:0], p.key, p.content) // the outbox has encoded or checked the content
	return ps.parsed
}

// replacementsCommitted lets the remaining messages refer to the new contents of their parcels, which frees the old ones.
func (o *Outbox[M]) replacementsCommitted() {
	ps := &o.parcels
	for _, r := range ps.replaced {
		if p := r.parcel; p.left > 0 {
			p.content = r.content
			messages := o.parse(p)
			p.count = len(messages)
			for _, m := range messages {
				if e := (entryID[M]{o.queueTo(m.To), m.Number}).entry(); e != nil {
					e.Encoded = m.Message
				}
			}
		}
	}
	ps.replaced = nil
}

// rollback makes a later commit repeat the replacements of the commit that has failed.
func (ps *parcels) rollback() {
	for _, r := range ps.replaced {
		ps.markStale(r.parcel, atOnce)
	}
	ps.replaced = nil
	ps.hurried = false
}

// encodeNew stores the new messages of the queues in o.committing.
func (o *Outbox[M]) encodeNew(b *commit.Buffer) error {
	if len(o.committing) == 0 {
		return nil
	}
	if !o.StoresParcels() {
		return o.encodeSingly(b)
	}
	s, _ := scratches.Get().(*scratch)
	for i, q := range o.committing {
		for ; q.encoded < len(q.entries); q.encoded++ {
			if err := o.pack(b, s, place{queue: i, entry: q.encoded}); err != nil {
				return err
			}
		}
	}
	o.finishParcel(b, s)
	scratches.Put(s)
	return nil
}

// scratch is the memory in which a parcel is put together.
type scratch struct {
	content []byte
	places  []place
}

// place is the part of scratch.content that has a message, and the message's place in Outbox.committing.
type place struct{ start, end, queue, entry int }

var scratches = sync.Pool{New: func() any { return new(scratch) }}

// pack adds an entry to the parcel that is being put together. It finishes that parcel first if it has no room.
func (o *Outbox[M]) pack(b *commit.Buffer, s *scratch, at place) (err error) {
	e := o.entryAt(at)
	if len(s.content)+e.Bytes > parcelBytes {
		o.finishParcel(b, s)
	}
	first := e
	if len(s.places) > 0 {
		first = o.entryAt(s.places[0])
	}
	s.content = record.BeginOutgoing(s.content, first.Number, o.committing[at.queue].to, e.Number)
	at.start = len(s.content)
	if s.content, err = o.shard.Encode(s.content, e.Message); err != nil {
		return err
	}
	record.EndOutgoing(s.content, at.start)
	at.end = len(s.content)
	s.places = append(s.places, at)
	return nil
}

func (o *Outbox[M]) entryAt(at place) *OutboxEntry[M] {
	return &o.committing[at.queue].entries[at.entry]
}

func (o *Outbox[M]) finishParcel(b *commit.Buffer, s *scratch) {
	if len(s.places) == 0 {
		return
	}
	p := &parcel{key: record.AppendParcelKey(nil, o.entryAt(s.places[0]).Number), content: slices.Clone(s.content)}
	for _, at := range s.places {
		o.entryAt(at).enter(p, p.content[at.start:at.end:at.end])
	}
	addRecord(b, p.key, p.content)
	s.content, s.places = s.content[:0], s.places[:0]
}

// addRecord adds a record with the given content to a commit. It deletes the record if that is nil.
func addRecord(b *commit.Buffer, key, content []byte) {
	start := len(b.Arena)
	b.Arena = append(b.Arena, key...)
	if content != nil {
		b.Arena = record.AppendOutboxValue(b.Arena, key, content)
	}
	b.Add(start, start+len(key), content == nil)
}

// enter notes that a parcel has the entry's message, in the given bytes.
func (e *OutboxEntry[M]) enter(p *parcel, encoded []byte) {
	e.parcel, e.Encoded = p, encoded
	p.count++
	p.left++
	p.leftBytes += len(encoded)
}

// encodeSingly is like encodeNew, but writes the records that release 0.10.0 reads. Delete it with that baseline.
func (o *Outbox[M]) encodeSingly(b *commit.Buffer) error {
	for _, q := range o.committing {
		for ; q.encoded < len(q.entries); q.encoded++ {
			e := &q.entries[q.encoded]
			content, err := o.shard.Encode(nil, e.Message)
			if err != nil {
				return err
			}
			p := &parcel{key: record.AppendOutboxKey(nil, q.to, e.Number), content: content}
			e.enter(p, content)
			addRecord(b, p.key, content)
		}
	}
	return nil
}
