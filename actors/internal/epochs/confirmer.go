package epochs

import (
	"context"
	"sync"

	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/storage"
)

// Asker gets the results of checks.
type Asker interface {
	// Checked reports whether the store still had an epoch during the check with the given number. It runs on
	// the confirmer's goroutine.
	Checked(epoch, check uint64, verdict storage.Verdict)
}

// Confirmer asks the store whether this node still owns its shards. Each check covers many shards, and at most
// one check is in flight.
type Confirmer struct {
	notifier workers.Notifier

	mu    sync.Mutex
	begun uint64              // the number of checks that have begun
	queue map[uint32]question // by shard, for the next check
}

// A question asks whether the store still has the given epoch for a shard.
type question struct {
	of    storage.ShardEpoch
	asker Asker
}

// Start starts the goroutine that runs the checks.
func (c *Confirmer) Start(ctx context.Context, witness storage.Witness) {
	c.notifier.Start(func() { c.check(ctx, witness) })
}

// End waits for the last check.
func (c *Confirmer) End() { c.notifier.End() }

// Ask adds a shard to the next check, and returns the number of that check. A check that is in flight does
// not count, because it may have read the epoch already. Any goroutine may call Ask.
func (c *Confirmer) Ask(of storage.ShardEpoch, asker Asker) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.queue == nil {
		c.queue = make(map[uint32]question)
	}
	c.queue[of.Shard] = question{of, asker}
	c.notifier.Signal()
	return c.begun + 1
}

// check runs one check, for the questions that were asked before the check began.
func (c *Confirmer) check(ctx context.Context, witness storage.Witness) {
	c.mu.Lock()
	c.begun++
	number := c.begun
	queue := c.queue
	c.queue = nil
	c.mu.Unlock()
	if len(queue) == 0 {
		return
	}
	epochs := make([]storage.ShardEpoch, 0, len(queue))
	for _, q := range queue {
		epochs = append(epochs, q.of)
	}
	for i, verdict := range witness.Confirm(ctx, epochs) {
		q := queue[epochs[i].Shard]
		q.asker.Checked(q.of.Epoch, number, verdict)
	}
}
