package actors

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/idempotency"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/storage"
)

// EraseSessionResults erases the results that the sessions of this node's shards keep, unless their clients
// settle them within the grace period. A result does not name its grain, so a purge cannot erase it. For the
// same reason, the method deletes the messages that the outboxes have delivered but still store. It returns
// the shards in which it has finished.
func (r *Runtime) EraseSessionResults(ctx context.Context, grace time.Duration) (shards []uint32, err error) {
	found, err := r.SessionsWithResults(ctx, r.Serving)
	if err != nil {
		return nil, err
	}
	waits := false
	for _, sessions := range found {
		waits = waits || len(sessions) > 0
	}
	if waits && !wake.AfterOrSignal(grace, r.life.ctx.Done(), ctx.Done()) {
		return nil, ctx.Err()
	}
	if waits && r.life.ctx.Err() != nil {
		return nil, errStopping
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		failed := r.shards[id].eraseSessions(ctx, found[id])
		if failed == nil {
			failed = r.shards[id].deleteDelivered(ctx)
		}
		if failed == nil {
			shards = append(shards, id)
		} else if !errors.Is(failed, failure.OutcomeUnknown) { // the caller repeats the shard
			err = failed
		}
	}
	return shards, err
}

// eraseSessions gives each session a turn that erases its results, and waits until those turns are durable.
func (s *shard) eraseSessions(ctx context.Context, sessions map[string]idempotency.SessionNumbers) error {
	const atOnce = 256 // leaves room in the shard's queue
	for len(sessions) > 0 {
		n := min(len(sessions), atOnce)
		w, i := op.NewWaiter(n), 0
		for id, upTo := range sessions {
			s.submitWork(s.rt.kinds.sessionIndex(), id, erasing{upTo: upTo}, w.For(i))
			delete(sessions, id)
			i++
			if i == n {
				break
			}
		}
		w.Wait(ctx)
		for i := range n {
			if _, err := w.Answer(i); err != nil {
				return err
			}
		}
	}
	return nil
}

// deleteDelivered waits until the store has no message of the shard's outbox that has arrived. An outbox that has been loaded
// would learn that only by sending the message again, which a pause prevents. So deleteDelivered reads what its receivers have accepted.
func (s *shard) deleteDelivered(ctx context.Context) error {
	run := func(turn *deletingDelivered) error {
		w := op.NewWaiter(1)
		s.submitWork(0, "", turn, w.For(0))
		w.Wait(ctx)
		_, err := w.Answer(0)
		return err
	}
	first := new(deletingDelivered)
	if err := run(first); err != nil || len(first.receivers) == 0 {
		return err
	}
	arrivals := record.Arrivals{Store: s.rt.store}
	accepted := make(map[uint32]uint64)
	for _, to := range first.receivers {
		var err error
		if accepted[to], err = arrivals.Accepted(storage.Settled(ctx), to, s.id); err != nil {
			return err
		}
	}
	return run(&deletingDelivered{accepted: accepted})
}

// deletingDelivered is the work that commits the outbox's deletions, which an idle shard never does by itself.
type deletingDelivered struct {
	accepted  map[uint32]uint64 // the highest numbers that some receivers have for good
	receivers []uint32          // of the messages that remain; set by the turn
}

func (*deletingDelivered) needs() needs { return 0 }

func (t *deletingDelivered) turn(s *shard, _ *grain, c *call) {
	if s.mail.awaitOutbox(c) {
		return
	}
	for to, highest := range t.accepted {
		s.outbox.Acknowledge(to, highest)
	}
	t.receivers = s.outbox.Receivers()
	c.epoch = s.ownership.epoch()
	c.wrote = true
	s.gate.answer(nil, flagsOf(s.outbox.HurryDeletions()), c, nil)
}
