package replica

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/sys/wake"
)

const (
	// handoverTimeout limits how long a stopping node waits for its vote to move, and handoverPoll is
	// how often it checks.
	handoverTimeout = 20 * time.Second
	handoverPoll    = 20 * time.Millisecond
	// minVoters is the number of voters that a store keeps, even if some of them are gone.
	minVoters = 3
)

// zones returns the zone of each replica.
func zones(v *controller.View) map[uint64]string {
	all := make(map[uint64]string, len(v.Replicas))
	for _, p := range v.Replicas {
		all[p.ID] = p.Zone
	}
	return all
}

// Leave starts to hand over the vote, because the node is stopping. r may be nil.
func (r *Replica) Leave() {
	if r != nil {
		r.store.Load().Leave()
	}
}

// AwaitHandover waits until the vote has moved, if another replica can take it. It leaves a quarter of the time
// until ctx's deadline for the rest of the shutdown. r may be nil.
func (r *Replica) AwaitHandover(ctx context.Context) {
	if r == nil {
		return
	}
	limit := handoverTimeout
	if deadline, limited := ctx.Deadline(); limited {
		limit = min(limit, time.Until(deadline)/4*3)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for {
		s := r.store.Load()
		s.Leave() // the replica may have been reopened
		if s.HandedOver() {
			return
		}
		if !wake.After(handoverPoll, ctx.Done()) {
			break
		}
	}
	if r.VoteShouldMove(r.store.Load().Member()) {
		r.cfg.Logger.WarnContext(ctx, "this node stops before its vote has moved; keep its data until the cluster's status shows that it is no voter")
	}
}

// VoteShouldMove reports whether the store works and depends on the vote of the given replica, although enough
// other nodes stay.
func (r *Replica) VoteShouldMove(id uint64) bool {
	v, staying := r.cfg.View(), 0
	for _, m := range v.Nodes() {
		if p := v.Replicas[m.Name]; m.Passing && m.State != cluster.Draining && p.Filled && p.ID != id {
			staying++
		}
	}
	s := r.store.Load()
	return staying >= minVoters && s.Failing() == nil && slices.Contains(s.Voters(), id)
}

// absent returns the IDs of the other nodes' replicas that Consul does not list as running.
func (r *Replica) absent() (ids []uint64) {
	v := r.cfg.View()
	for name, p := range v.Replicas {
		running := slices.ContainsFunc(v.Members, func(m cluster.Member) bool { return m.Name == name && m.Passing })
		if !running && name != r.cfg.Node {
			ids = append(ids, p.ID)
		}
	}
	return ids
}

// absentVoters is like absent, but omits the learners.
func (r *Replica) absentVoters() []uint64 {
	voters := r.store.Load().Voters()
	return slices.DeleteFunc(r.absent(), func(id uint64) bool { return !slices.Contains(voters, id) })
}
