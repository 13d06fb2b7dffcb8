package taskpool

import (
	"context"
	"slices"

	"github.com/quern-io/quern/actors/internal/proof"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/storage"
)

// ReadProof returns the stored proof about a shard's task queue, and the entries of the queue that still exist for the
// proof's tickets. If no stored proof holds in the epoch, or a read fails, ReadProof returns the zero proof, which
// covers no entry.
func ReadProof(ctx context.Context, store storage.Reader, shard uint32, epoch uint64) (proof.Tasks, []record.QueuedTask) {
	var stored proof.Stored[proof.Tasks]
	key := record.TasksProofKey()
	err := store.Scan(ctx, shard, key, append(slices.Clip(key), 0), func(_, value []byte) bool {
		stored = proof.Decode[proof.Tasks](value)
		return false
	})
	if err != nil || !stored.HoldsIn(epoch) {
		return proof.Tasks{}, nil
	}
	entries, err := readEntries(ctx, store, shard, stored.Proof.Tickets)
	if err != nil {
		return proof.Tasks{}, nil
	}
	return stored.Proof, entries
}

// readEntries returns the entries that some tickets have, with their labels. It returns record.ErrKey for a malformed entry.
func readEntries(ctx context.Context, store storage.Reader, shard uint32, tickets []uint64) ([]record.QueuedTask, error) {
	n := len(tickets)
	if n == 0 {
		return nil, nil
	}
	keys := make([][]byte, 2*n)
	for i, ticket := range tickets {
		keys[i], keys[n+i] = record.AppendTaskLabelKey(nil, ticket), record.AppendTaskQueueKey(nil, ticket)
	}
	labels, entries, malformed := make([]record.TaskLabel, n), make([]record.QueuedTask, n), false
	err := store.Read(ctx, shard, keys, func(i int, value []byte) {
		if i < n {
			_, labels[i], _ = record.ParseTaskLabel(keys[i], value) // the task still runs without its label
			return
		}
		entry, ok := record.ParseQueuedTask(keys[i], value)
		entries[i-n] = entry
		malformed = malformed || !ok
	})
	if malformed {
		return nil, record.ErrKey
	}
	for i := range entries {
		entries[i].Label = labels[i]
	}
	return slices.DeleteFunc(entries, func(entry record.QueuedTask) bool { return entry.Ticket == 0 }), err
}

// AddTo adds the subqueue's entries to a proof. It leaves the tickets unsorted.
func (l *Subqueue) AddTo(p *proof.Tasks) {
	for _, entry := range l.Page {
		p.Tickets = append(p.Tickets, entry.Ticket)
	}
	if !l.behind() {
		return
	}
	for _, class := range l.skipped {
		p.Spans = append(p.Spans, proof.TaskSpan{TaskClass: class, After: l.cursor, Last: l.lastSkipped})
	}
}
