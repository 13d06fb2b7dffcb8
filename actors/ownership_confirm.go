package actors

import (
	"time"

	"github.com/quern-io/quern/storage"
)

// With Config.Witness, a shard serves without a lease in confirmed mode. That happens if its lease has ended, if its owner
// has started without one, with the option ConfirmAll of epochs.LeaseRules, and while a node of another Consul takes shards
// (ownership_rivals.go).
//
// Every owner raises the shard's epoch in the store before it loads or serves anything. So if a node finds its own epoch in
// the store, no other node has served the shard up to that moment. A reply needs one of three proofs of ownership:
//
//   - The lease is valid after the call's turn (replies.release).
//   - A commit that started after the turn has succeeded, because the store rejects any other epoch (gate.answerCarried).
//   - A check that started after the turn has found exactly this node's epoch in the store (replies.checked).
//
// A read that has only waited for an earlier commit still needs a check, because its turn may have run after the store had
// verified that commit's epoch. So do a retry that gets a stored result, and the heartbeat of a watch. The events of watches come
// from commits, and need none. One check covers all replies that wait when it starts, so a reply waits for at most two.
//
// If a check or a commit finds another epoch, the node has lost the shard. If the shard gets a lease again instead, it raises its
// epoch between two commits, by compare-and-set from its current one. Success proves that there was no owner in between,
// so the shard keeps its activation, with its states, watches and waiting calls.

// checkEvery is the interval at which the epochs of shards are checked even if no reply is waiting
// for a check.
const checkEvery = 500 * time.Millisecond

// askWitness adds the shard to the next check of the store, and returns the number of that check.
func (o *ownership) askWitness() uint64 {
	s := o.shard
	return s.rt.confirmer.Ask(storage.ShardEpoch{Shard: s.id, Epoch: o.epoch()}, shardHost{s.activation})
}

// Checked implements epochs.Asker.
func (h shardHost) Checked(epoch, check uint64, verdict storage.Verdict) {
	h.post(func() { h.replies.checked(epoch, check, verdict) })
}

// Confirm ends the lease of a shard but keeps serving the shard. From then on, Config.Witness
// confirms the shard's replies. A shard also enters this mode by itself when the lease expires.
func (r *Runtime) Confirm(shard uint32, epoch uint64) {
	if t := r.shards[shard].ownership.granted.Load(); t != nil && epoch >= t.FirstEpoch {
		t.Lapse()
	}
}

// confirmIdle checks the shards that have no lease, so that their watches and waiting calls end if
// a shard has been lost.
func (r *Runtime) confirmIdle() {
	now := r.cfg.Clock()
	for _, s := range r.shards {
		if t := s.ownership.granted.Load(); t == nil || !s.ownership.ready.Load() || t.Revoked() || t.Lasts(now) {
			continue
		}
		s.checkEpoch()
	}
}

// checkEpoch adds the shard to the next check of the store, if it is serving. Any goroutine may call it.
func (s *shard) checkEpoch() {
	s.box.post(func() {
		if s.ownership.phase == serving {
			s.ownership.askWitness()
		}
	})
}
