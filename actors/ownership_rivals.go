package actors

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/quern-io/quern/actors/internal/workers"
	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/storage"
)

// A lease binds only the nodes that use the same Consul. A rival is a node that uses the same store and another
// Consul, and so takes shards whose leases are valid. The store keeps all writes safe, but an owner that only reads
// would never learn of its loss. So the runtime polls the store's epochs. If it has lost a shard with a valid lease,
// it stops trusting its leases, and has the store confirm every reply.

const (
	// distrustFor is how long no lease is trusted after the last loss of a leased shard. While a rival runs, the nodes
	// take shards from each other every few seconds.
	distrustFor = time.Minute
	// rivalProblem is the name of the problem that lasts for as long.
	rivalProblem = "second Consul"
)

// rivals holds what a runtime with Config.Exclusive knows about rivals.
type rivals struct {
	poller workers.Notifier // runs Runtime.pollEpochs

	mu     sync.Mutex    // guards lostAt, and the changes of LeaseRules.Distrusted
	lostAt time.Duration // the last loss of a leased shard, by Config.Clock
}

// pollEpochs looks for leased shards that have a later epoch in the store, and has those checked. No reply waits
// for it, so leases keep serving while the store is slow.
func (r *Runtime) pollEpochs(ctx context.Context) {
	leased := make([]storage.ShardEpoch, 0, len(r.shards))
	now := r.cfg.Clock()
	for _, s := range r.shards {
		if t := s.ownership.grantedTerm(); t != nil && s.ownership.isReady() && t.Lasts(now) {
			leased = append(leased, storage.ShardEpoch{Shard: s.id, Epoch: s.ownership.epoch()})
		}
	}
	if len(leased) == 0 || ctx.Err() != nil {
		return
	}
	for i, verdict := range r.cfg.Witness.Confirm(storage.AllowStale(ctx), leased) {
		if verdict.Status == storage.Fenced {
			r.shards[leased[i].Shard].checkEpoch()
		}
	}
}

// onRejected stops a shard whose commit or check the store has fenced.
func (o *ownership) onRejected(why error) {
	o.shard.counts.fenced.Add(1)
	if !errors.Is(why, storage.ErrLostCommits) {
		o.noteReplaced()
	}
	o.onFenced(why, 0)
}

// onRaiseRefused stops a shard whose epoch the store has refused to raise.
func (o *ownership) onRaiseRefused(result storage.Raised) {
	if result.Err == nil && result.Epoch > o.epoch() {
		o.noteReplaced()
	}
	o.onFenced(result.Err, result.Epoch)
}

// noteReplaced is called when the store has a later epoch of the shard. If the lease is still valid, no node with
// the same Consul can have raised it.
func (o *ownership) noteReplaced() {
	r := o.shard.rt
	if !r.cfg.Exclusive || o.term == nil || !o.term.Lasts(r.cfg.Clock()) {
		return
	}
	r.rivals.mu.Lock()
	defer r.rivals.mu.Unlock()
	r.rivals.lostAt = r.cfg.Clock()
	if !r.leases.Distrusted.Swap(true) {
		r.log.Error("another node took a shard that this node had locked in Consul, so a second Consul seems to have nodes on this store",
			slog.Any("shard", o.shard.id), problem.SecondConsul.Until(rivalProblem))
	}
}

// watchForRivals starts a poll of the epochs, and trusts the leases again if no rival has shown itself for distrustFor.
func (r *Runtime) watchForRivals() {
	if !r.cfg.Exclusive {
		return
	}
	r.rivals.poller.Signal()
	r.rivals.mu.Lock()
	defer r.rivals.mu.Unlock()
	if r.leases.Distrusted.Load() && r.cfg.Clock()-r.rivals.lostAt >= distrustFor {
		r.leases.Distrusted.Store(false)
		r.log.Info("no other node takes this node's shards any more; reads rely on leases again", problem.Solved(rivalProblem))
	}
}
