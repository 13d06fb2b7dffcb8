package messaging

import "testing"

// TestAuditNotices breaks each invariant.
func TestAuditNotices(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		field string
		plant func(*Outbox[string], *OutboxQueue[string])
	}{
		{"", func(*Outbox[string], *OutboxQueue[string]) {}},
		{"outbox.committing", func(o *Outbox[string], q *OutboxQueue[string]) { o.committing = append(o.committing, q) }},
		{"outbox.dropped", func(o *Outbox[string], q *OutboxQueue[string]) { o.dropped = []entryID[string]{{queue: q, number: 1}} }},
		{"outbox.queues", func(o *Outbox[string], _ *OutboxQueue[string]) { o.enqueue(7, OutboxEntry[string]{Number: 1}) }},
		{"outbox.queues", func(_ *Outbox[string], q *OutboxQueue[string]) { q.committed = 1 }},
		{"outbox.queues", func(_ *Outbox[string], q *OutboxQueue[string]) { q.sending = 1 }},
		{"outbox.queues", func(_ *Outbox[string], q *OutboxQueue[string]) { q.isChanged = false }},
		{"outbox.transit", func(o *Outbox[string], _ *OutboxQueue[string]) { o.transit.examined++ }},
		{"outbox.transit", func(o *Outbox[string], _ *OutboxQueue[string]) { o.transit.unanswered++ }},
		{"outbox.n", func(o *Outbox[string], _ *OutboxQueue[string]) { o.n++ }},
		{"outbox.n", func(o *Outbox[string], _ *OutboxQueue[string]) { o.bytes++ }},
	} {
		var o Outbox[string]
		o.Init(nil, OutboxConfig{Durable: true})
		o.Add(7, OutboxEntry[string]{Number: 1})
		o.endRound()
		o.Add(7, OutboxEntry[string]{Number: 2})
		row.plant(&o, o.queueTo(7))
		if got := o.Audit(false, 100); got != row.field {
			t.Errorf("got a violation of %q, want %q", got, row.field)
		}
	}
}
