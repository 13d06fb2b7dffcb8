package messaging

import (
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
)

// carryover holds the messages that other shards have passed to this one, and that were still waiting for their turns when
// a commit started. That commit stores them in its parcels, and they go on running from memory. So a message that is caught
// by a commit costs its bytes, and no record.
//
// The shard accepts them one by one, as if they were delivered from record.Carryover. They need not be durable for that,
// because a rollback of their commit undoes their turns too. A message stays here until its acceptance is durable.
type carryover[M any] struct {
	queue OutboxQueue[M]
	// Invariant: the first accepted entries of the queue have been accepted, and bytes is the size of the others.
	accepted, bytes int
	// spent is the highest number that has been accepted in this activation. Up to there, the shard has got the Message of
	// each entry, which it may have recycled.
	spent uint64
}

// CarryOver adds a message to the carryover, and to the commit that is starting. [Outbox.StoresParcels] must be true.
func (o *Outbox[M]) CarryOver(message M, number uint64, bytes int) {
	c := &o.carryover
	o.append(&c.queue, OutboxEntry[M]{Message: message, Number: number, Bytes: bytes})
	c.bytes += bytes
}

// Carried returns the number and the size of the messages in the carryover that have not been accepted.
func (o *Outbox[M]) Carried() (n, bytes int) {
	c := &o.carryover
	return len(c.queue.entries) - c.accepted, c.bytes
}

// CarriesUpTo reports whether the carryover has a message that has not been accepted, and whose number is at most the given one.
func (o *Outbox[M]) CarriesUpTo(number uint64) bool {
	c := &o.carryover
	return c.accepted < len(c.queue.entries) && c.queue.entries[c.accepted].Number <= number
}

// AcceptCarried accepts the next message of the carryover, which then belongs to the caller. The next commit must apply or
// store it. An error means that the shard cannot decode what it has encoded.
func (o *Outbox[M]) AcceptCarried() (message M, err error) {
	c := &o.carryover
	e := &c.queue.entries[c.accepted]
	if e.Number > c.spent {
		message, e.Message = e.Message, message
		c.spent = e.Number
	} else if message, _, err = o.shard.Decode(e.Encoded); err != nil {
		return message, err
	}
	c.accepted++
	c.bytes -= e.Bytes
	o.From(record.Carryover).Accept(e.Number)
	return message, nil
}

// trimCarryover removes the messages whose acceptance is durable.
func (o *Outbox[M]) trimCarryover() {
	q := &o.carryover.queue
	if len(q.entries) == 0 {
		return
	}
	n, stored := 0, o.From(record.Carryover).stored
	for ; n < len(q.entries) && q.entries[n].Number <= stored; n++ {
		o.release(&q.entries[n])
	}
	o.carryover.accepted = max(o.carryover.accepted-n, 0)
	q.cut(0, n)
	if len(q.entries) == 0 && cap(q.entries) > keptDepartures {
		q.entries = nil
	}
}

// rewind keeps only the durable messages, none of which then counts as accepted.
func (c *carryover[M]) rewind() {
	q := &c.queue
	q.entries = slices.Delete(q.entries, q.committed, len(q.entries))
	q.encoded, q.isChanged = q.committed, false
	c.accepted, c.bytes = 0, 0
	for i := range q.entries {
		c.bytes += q.entries[i].Bytes
	}
}

func (c *carryover[M]) valid() bool {
	bytes := 0
	for i := c.accepted; i < len(c.queue.entries); i++ {
		bytes += c.queue.entries[i].Bytes
	}
	return c.queue.valid() && c.accepted <= len(c.queue.entries) && bytes == c.bytes
}
