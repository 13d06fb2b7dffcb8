package actors

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/quern-io/quern/actors/internal/session"
	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/failure"
)

// EraseSessionResults erases the results that the sessions of this node's shards keep, unless their clients
// settle them within the grace period. A result does not name its grain, so a purge cannot erase it. The
// method returns the shards in which it has finished.
func (r *Runtime) EraseSessionResults(ctx context.Context, grace time.Duration) (shards []uint32, err error) {
	found, err := r.SessionsWithResults(ctx, r.Serving)
	if err != nil {
		return nil, err
	}
	waits := false
	for _, sessions := range found {
		waits = waits || len(sessions) > 0
	}
	if waits && !workers.Pause(ctx, grace, r.life.ctx.Done()) {
		return nil, ctx.Err()
	}
	if waits && r.life.ctx.Err() != nil {
		return nil, errStopping
	}
	for _, id := range slices.Sorted(maps.Keys(found)) {
		failed := r.shards[id].eraseSessions(ctx, found[id])
		if failed == nil {
			shards = append(shards, id)
		} else if !errors.Is(failed, failure.OutcomeUnknown) { // the caller repeats the shard
			err = failed
		}
	}
	return shards, err
}

// eraseSessions gives each session a turn that erases its results, and waits until those turns are durable.
func (s *shard) eraseSessions(ctx context.Context, sessions map[string]session.Numbers) error {
	const atOnce = 256 // leaves room in the shard's queue
	for len(sessions) > 0 {
		n := min(len(sessions), atOnce)
		w, i := NewWaiter(n), 0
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
