package actors

import (
	"time"

	"github.com/quern-io/quern/storage"
)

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
