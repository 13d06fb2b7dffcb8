package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/storage/replicated"
)

// Start publishes this replica in Consul and starts tracking the other replicas. It returns when this
// replica has caught up with all committed writes.
func (r *Replica) Start(ctx context.Context) error {
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	r.unfollow = cancel
	r.following.Go(func() { r.follow(life) })
	if err := r.fill(ctx, true); err != nil {
		return err
	}
	r.following.Go(func() { r.refill(life) })
	return nil
}

// fill waits until this replica has caught up with all committed writes. If the replica has
// stopped, fill reopens or rebuilds it.
func (r *Replica) fill(ctx context.Context, starting bool) error {
	for {
		s := r.store.Load()
		try, cancel := context.WithTimeout(ctx, fillCheckInterval)
		err := s.Ready(try)
		cancel()
		switch why := s.Failing(); {
		case err == nil:
			r.note(s, true)
			return nil
		case ctx.Err() != nil:
			return fmt.Errorf("quern: waiting for the store: %w (%s)", context.Cause(ctx), r.missing())
		case errors.Is(why, replicated.ErrStopped):
			r.revive(ctx, s)
		case errors.Is(why, replicated.ErrClosed):
			return why
		default:
			if err := r.checkTwin(); err != nil && starting {
				return err
			}
			if !r.logProgress(ctx) {
				r.logWaiting(ctx, r.missing())
			}
		}
	}
}

// refill reopens or rebuilds the replica whenever the replica stops, until ctx ends. The store
// itself logs why the replica stopped. refill also logs what the operator must do if a majority of
// the replicas is permanently lost.
func (r *Replica) refill(ctx context.Context) {
	check := time.NewTicker(fillCheckInterval)
	defer check.Stop()
	for {
		select {
		case <-r.store.Load().Stopped():
			if r.fill(ctx, false) != nil {
				return
			}
		case <-check.C:
			if err := r.Failing(); errors.Is(err, replicated.ErrVotersGone) {
				r.logWaiting(ctx, err.Error())
			}
			r.logProgress(ctx)
		case <-ctx.Done():
			return
		}
	}
}

// note makes s this node's replica, and tells Replica.follow to publish the change. ready is true if
// s has caught up.
func (r *Replica) note(s *replicated.Store, ready bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.store.Store(s)
	id := replicaID(s.Member())
	r.file.Filled = ready || (r.file.Filled && r.file.ID == id)
	r.file.ID = id
	r.ready, r.lastReason = ready, ""
	if ready {
		r.damage = nil
	}
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

var (
	errFilling = errors.New("quern: this node's replica is still catching up")
	errNoVote  = errors.New("quern: this node's replica is not a voter yet")
)

// advised adds instructions for the operator to a store error that waiting will not resolve.
func advised(err error) error {
	if errors.Is(err, replicated.ErrDiverged) {
		return fmt.Errorf("%w. Stop this node and keep a copy of its data directory, which may be the only one with those writes. Then start it with "+
			"an empty directory, or restore the cluster from the copy; see quern help backup", err)
	}
	if errors.Is(err, replicated.ErrVotersGone) {
		return fmt.Errorf("%w. Bring one of those disks back. If you cannot, stop all nodes and restore from the data directory whose log ends with "+
			"the highest term (in a tie, the highest entry); see quern help backup", err)
	}
	return err
}

// Ready returns an error if this node must not count as available. A node is unavailable if its
// replica cannot commit, or is still waiting to become a voter. Ready does not block. r may be
// nil.
func (r *Replica) Ready() error {
	if r == nil {
		return nil
	}
	if err := r.Failing(); err != nil {
		return err
	}
	if r.store.Load().AwaitsVote() {
		return errNoVote
	}
	return nil
}

// Failing implements controller.Config.Failing.
func (r *Replica) Failing() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	err := r.store.Load().Failing()
	if !r.ready && !errors.Is(err, replicated.ErrVotersGone) && !errors.Is(err, replicated.ErrStopped) {
		return errFilling
	}
	return advised(err)
}

// logWaiting logs why the replica is waiting, unless the reason is the same as last time.
func (r *Replica) logWaiting(ctx context.Context, missing string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if missing != r.lastReason {
		r.lastReason = missing
		r.cfg.Logger.WarnContext(ctx, "waiting for the store", slog.String("reason", missing))
	}
}

// Progress describes the current step of a replica that is catching up, and what hinders it, if anything does.
// The step is empty if the replica is up to date, or has no leader to catch up with. Progress does not block.
func (r *Replica) Progress() (step string, obstacle error) {
	r.mu.Lock()
	s, ready := r.store.Load(), r.ready
	r.mu.Unlock()
	p, why := s.Progress(), s.Failing()
	switch {
	case s.Leader() == 0 || (why != nil && !errors.Is(why, replicated.ErrDisk)):
		return "", nil
	case p.Copying && p.Size > 0:
		step = fmt.Sprintf("%d of about %d MB are copied", p.Copied/1e6, max(p.Size, p.Copied, 1e6)/1e6)
	case p.Copying:
		step = fmt.Sprintf("%d MB are copied", p.Copied/1e6)
	case ready:
		return "", nil
	case p.Behind > 0:
		step = fmt.Sprintf("%d commits remain to be applied", p.Behind)
	default:
		step = "waiting for data from the leader"
	}
	return step, cmp.Or(p.Obstacle, why)
}

// logProgress logs the result of Progress, and reports whether there was one.
func (r *Replica) logProgress(ctx context.Context) bool {
	step, obstacle := r.Progress()
	if step == "" {
		return false
	}
	r.cfg.Logger.InfoContext(ctx, "this node's replica is catching up", slog.String("progress", step))
	if obstacle != nil {
		r.logWaiting(ctx, obstacle.Error())
	}
	return true
}

// missing describes why the store is not ready.
func (r *Replica) missing() string {
	step, obstacle := r.Progress()
	if obstacle != nil {
		return obstacle.Error()
	}
	if step != "" {
		return step
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	data := r.file.Filled
	var away []string
	for _, name := range slices.Sorted(maps.Keys(r.file.Peers)) {
		p := r.file.Peers[name]
		data = data || p.Filled
		if err := r.away[uint64(p.ID)]; err != nil {
			away = append(away, fmt.Sprintf("%s cannot reach %s at %s: %v", r.cfg.Node, name, p.Addr, err))
		}
	}
	switch why := r.store.Load().Failing(); {
	case errors.Is(why, replicated.ErrVotersGone), errors.Is(why, replicated.ErrStopped):
		return advised(why).Error()
	case !data:
		return fmt.Sprintf("cluster %s already has a store, but the data directories of all nodes are empty. Start a node that has the data, "+
			"or restore a backup; to start over with no data, stop all nodes and run: consul kv delete -recurse quern/%[1]s/", r.cfg.Cluster)
	case len(away) > 0:
		return strings.Join(away, "; ")
	default:
		return fmt.Sprintf("no majority of replicas is responding; check that they can reach this node at %s", r.cfg.Addr())
	}
}
