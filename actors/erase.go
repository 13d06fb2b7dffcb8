package actors

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/actors/internal/session"
	"github.com/quern-io/quern/failure"
)

// This file has the steps after which no live record holds the data of a purged grain.

// EraseSessionResults erases the results that the sessions of this node's shards keep, unless their clients
// settle them within the grace period. A result does not name its grain, so a purge cannot erase it. The
// method returns the shards in which it has finished.
func (r *Runtime) EraseSessionResults(ctx context.Context, grace time.Duration) (shards []uint32, err error) {
	if ctx, err = r.prepareScan(ctx); err != nil {
		return nil, err
	}
	found, waits := make(map[uint32]map[string]session.Numbers), false
	for _, s := range r.shards {
		if !r.Serving(s.id) {
			continue
		}
		if found[s.id], err = r.sessionsWithResults(ctx, s.id); err != nil {
			return nil, scanError(ctx, err)
		}
		waits = waits || len(found[s.id]) > 0
	}
	if waits {
		if err := r.sleep(ctx, grace); err != nil {
			return nil, err
		}
	}
	for _, s := range r.shards {
		if sessions, ok := found[s.id]; ok {
			if failed := s.eraseSessions(ctx, sessions); failed == nil {
				shards = append(shards, s.id)
			} else if !errors.Is(failed, failure.OutcomeUnknown) { // the caller repeats the shard
				err = failed
			}
		}
	}
	return shards, err
}

// sessionsWithResults returns the highest numbers of each stored session that has results to erase.
func (r *Runtime) sessionsWithResults(ctx context.Context, shard uint32) (map[string]session.Numbers, error) {
	found, prefix := make(map[string]session.Numbers), record.AppendStateKey(nil, session.KindName, "")
	var broken error
	err := r.scanRecords(ctx, shard, prefix, record.PrefixEnd(prefix), func(key, value []byte) bool {
		var ses session.Session
		if err := ses.Decode(value); err != nil {
			broken = failure.New(failure.Internal, "a session in shard %d cannot be decoded, so its results cannot be erased: %v", shard, err)
			return false
		}
		if ses.Erase(ses.Highest()) {
			found[string(key[len(prefix):])] = ses.Highest()
		}
		return true
	})
	return found, cmp.Or(err, broken)
}

// eraseSessions gives each session a turn that erases its results, and waits until those turns are durable.
func (s *shard) eraseSessions(ctx context.Context, sessions map[string]session.Numbers) error {
	const atOnce = 256 // leaves room in the shard's queue
	for len(sessions) > 0 {
		n := min(len(sessions), atOnce)
		w, i := NewWaiter(n), 0
		for id, upTo := range sessions {
			s.submitWork(s.rt.sessionIndex(), id, erasing{upTo: upTo}, w.For(i))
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

// AwaitSweeps waits until the results of purged grains have been erased, and the entries that were deleted
// before the call have left the store, in the shards of all nodes.
func (r *Runtime) AwaitSweeps(ctx context.Context) error {
	for shard := range uint32(len(r.shards)) {
		for _, prefix := range [][]byte{record.PurgeMarks(), {record.TableGarbage}} {
			if err := r.awaitDeletion(ctx, shard, prefix); err != nil {
				return failure.Wrap(err, failure.StoreUnavailable, "shard %d may still have deleted data to remove; check that a node with the program serves it: %v", shard, err)
			}
		}
	}
	return nil
}

// awaitDeletion waits until a shard has no record with a prefix, up to the last such record that it has now.
func (r *Runtime) awaitDeletion(ctx context.Context, shard uint32, prefix []byte) error {
	for end := record.PrefixEnd(prefix); ; {
		current, err := r.prepareScan(ctx)
		if err != nil {
			return err
		}
		found := false
		err = r.store.ScanBackward(current, shard, prefix, end, func(key, _ []byte) bool {
			end, found = append(bytes.Clone(key), 0), true
			return false
		})
		if err != nil || !found {
			return err
		}
		if err := r.sleep(ctx, sweepEvery); err != nil {
			return err
		}
	}
}

func (r *Runtime) sleep(ctx context.Context, d time.Duration) error {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return nil
	case <-ctx.Done():
	case <-r.life.ctx.Done():
	}
	return cmp.Or(ctx.Err(), error(errStopping))
}
