package messaging

// lightLoad is the largest number of messages in an outbox whose shard takes part in run-ahead. With more messages,
// each sync already serves many of them, and deliveries cost less than joints.
const lightLoad = 8

// MayRunAhead reports whether messages may run ahead from or to the outbox's shard.
func (o *Outbox[M]) MayRunAhead() bool { return o.cfg.Durable && o.n <= lightLoad && !o.Waits() }

// Offer returns the queues whose messages could run ahead, or nil if no message has been added since the last call.
// The result is valid until the next call of Add, Encode or Rollback.
func (o *Outbox[M]) Offer() []*OutboxQueue[M] {
	if !o.added {
		return nil
	}
	o.added = false
	if !o.MayRunAhead() {
		return nil
	}
	return o.changed
}

// Unstored returns the messages that wait for the next commit.
func (q *OutboxQueue[M]) Unstored() []OutboxEntry[M] { return q.entries[q.encoded:] }

// Overtakes reports whether the unstored messages would overtake an earlier one if they were delivered now. The
// argument is the receiver's [Origin.Highest]. It need not be durable, because the joint fails if it is rolled back.
func (q *OutboxQueue[M]) Overtakes(accepted uint64) bool {
	return q.encoded > 0 && q.entries[q.encoded-1].Number > accepted
}

// Withdraw removes the unstored messages. The receiver must store or apply them in a joint with the next commit.
func (q *OutboxQueue[M]) Withdraw() { q.outbox.remove(q, q.encoded, len(q.entries)) }
