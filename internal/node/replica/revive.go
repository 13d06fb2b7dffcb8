package replica

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage/replicated"
)

const (
	// reopenProbation is how long a reopened replica must keep running for the reopening to count
	// as successful. If the replica stops sooner, it is rebuilt from the other replicas.
	reopenProbation = 10 * time.Minute
	// These bound the pause between two checks of a damaged directory, during which the replica does not vote.
	minRecheck, maxRecheck = 15 * time.Second, 5 * time.Minute
)

// revival is what Replica.revive remembers between its calls.
type revival struct {
	// reopened is when the replica was last reopened after a failure of unknown cause.
	reopened time.Time
	// recheckAt is the time of the next check, which follows recheckPause. Both are zero unless the replica
	// is damaged, and finds no intact one.
	recheckAt    time.Time
	recheckPause time.Duration
}

// revive takes one step to replace a replica that serves nothing. Normally it reopens the replica's directory, as
// a restart of the process would. If the directory is damaged, is an outdated copy or has no room for a snapshot,
// or if a recent reopening did not help, it instead rebuilds the replica from an empty directory. If it cannot
// replace the replica yet, it pauses briefly and returns.
func (r *Replica) revive(ctx context.Context, old *replicated.Store) {
	var err error
	switch why := old.Failing(); {
	case errors.Is(why, replicated.ErrDiverged):
		err = advised(why)
	case errors.Is(why, replicated.ErrOldFolder):
		err = r.rebuild(ctx, old)
	case old.Damage() != nil:
		err = r.repair(ctx, old)
	case errors.Is(why, replicated.ErrCrowded):
		if err = r.rebuild(ctx, old); err != nil && ctx.Err() == nil { // the data is intact, and the others may need its vote
			r.cfg.Logger.WarnContext(ctx, "keeping this node's old replica", slog.Any("err", err))
			err = r.take(old.Reopen(ctx))
		}
	case time.Since(r.revival.reopened) < reopenProbation:
		err = r.rebuild(ctx, old)
	default:
		if err = r.take(old.Reopen(ctx)); err == nil {
			r.cfg.Logger.WarnContext(ctx, "this node's replica was reopened", slog.Any("reason", why))
			r.revival.reopened = time.Now()
		}
	}
	if err != nil {
		r.logWaiting(ctx, err.Error())
		wake.After(backoff.Jitter(retryDelay), ctx.Done()) // two replicas that close in step would prevent each other's rebuild
	}
}

// take makes the result of a reopening or a renewal this node's replica.
func (r *Replica) take(s *replicated.Store, err error) error {
	if err == nil && s != r.store.Load() {
		r.note(s, false)
	}
	return err
}

// rebuild replaces the replica with an empty one, if the others have a majority and an intact copy.
func (r *Replica) rebuild(ctx context.Context, old *replicated.Store) error {
	if err := r.take(old.Renew(ctx, uint64(newID()), r.others())); err != nil {
		return err
	}
	r.cfg.Logger.WarnContext(ctx, "rebuilding this node's replica", slog.Any("reason", old.Failing()))
	r.revival = revival{}
	return nil
}

// repair rebuilds a damaged replica, and lets it vote until that is possible. While no intact replica serves,
// it checks now and then whether the damage is still there, because all disks can fail together for a while.
func (r *Replica) repair(ctx context.Context, old *replicated.Store) error {
	r.noteDamage(ctx, old.Damage())
	var reopenErr error
	select {
	case <-old.Stopped():
		reopenErr = r.take(old.Reopen(ctx))
	default:
	}
	s, v := r.store.Load(), &r.revival
	err := r.rebuild(ctx, s)
	switch {
	case err == nil:
		return nil
	case !errors.Is(err, replicated.ErrNoIntactCopy):
		v.recheckAt, v.recheckPause = time.Time{}, 0
	case v.recheckAt.IsZero():
		v.recheckPause = backoff.Grow(v.recheckPause, minRecheck, maxRecheck)
		v.recheckAt = time.Now().Add(v.recheckPause)
	case time.Now().After(v.recheckAt):
		v.recheckAt = time.Time{}
		return r.recheck(ctx, s)
	}
	return errors.Join(err, reopenErr)
}

func (r *Replica) recheck(ctx context.Context, old *replicated.Store) error {
	if err := r.take(old.Recheck(ctx)); err != nil {
		return err
	}
	if r.store.Load().Damage() == nil {
		r.cfg.Logger.WarnContext(ctx, "this node's replica is readable again; check the disk")
		r.revival = revival{}
	}
	return nil
}

func (r *Replica) noteDamage(ctx context.Context, damage error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.damage == nil {
		r.cfg.Logger.ErrorContext(ctx, "this node's replica is damaged, and serves nothing until it is rebuilt", slog.String("err", damage.Error()))
	}
	r.damage = damage
}

// Damage returns an error from the discovery of damage until an intact replica serves, and while the replica
// contradicts the leader. It does not block.
func (r *Replica) Damage() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.store.Load()
	if why := s.Failing(); errors.Is(why, replicated.ErrDiverged) {
		return advised(why)
	}
	return cmp.Or(s.KnownDamage(), r.damage)
}
