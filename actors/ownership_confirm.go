package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/storage"
)

// checkEvery is the interval at which shards without a lease are checked even if no reply is
// waiting for a check.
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
		s.box.post(func() {
			if s.ownership.phase == serving {
				s.ownership.askWitness()
			}
		})
	}
}

// liveRaise is a request to raise the epoch of a shard that is served without a lease. The epoch
// is raised between two commits, and the shard keeps its memory, watches and waiting calls.
type liveRaise struct {
	epoch uint64
	asked bool
	// The functions in the slice notify are called with the result, or with nil if the shard has
	// stopped serving.
	notify []func(*storage.Raised)
}

// raiseServed handles the requests for shards that this node is still serving, by raising each
// shard's epoch from its current value. It stores the results of those requests in the argument
// "raised", and returns the indexes of the remaining requests.
func (r *Runtime) raiseServed(ctx context.Context, requests []storage.Raise, raised []storage.Raised) (remaining []int, err error) {
	type answer struct {
		i      int
		raised *storage.Raised
	}
	answers, asked := make(chan answer, len(requests)), 0
	for i, q := range requests {
		if r.cfg.Witness == nil || q.From == 0 {
			remaining = append(remaining, i)
			continue
		}
		s := r.shards[q.Shard]
		asked++
		s.box.post(func() { s.ownership.beginLiveRaise(q, func(r *storage.Raised) { answers <- answer{i, r} }) })
	}
	for range asked {
		select {
		case a := <-answers:
			if a.raised == nil {
				remaining = append(remaining, a.i)
			} else {
				raised[a.i] = *a.raised
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	return remaining, nil
}

func (o *ownership) beginLiveRaise(q storage.Raise, notify func(*storage.Raised)) {
	s := o.shard
	switch {
	case (o.phase != serving && o.phase != frozen) || o.term == nil || o.term.Revoked() || q.From < o.term.FirstEpoch:
		notify(nil)
	case s.transitions.liveRaise != nil:
		s.transitions.liveRaise.notify = append(s.transitions.liveRaise.notify, func(result *storage.Raised) {
			if result != nil && result.OK && result.Epoch != q.Epoch {
				o.beginLiveRaise(q, notify) // the pending raise was for another epoch
			} else {
				notify(result)
			}
		})
	case o.epoch() >= q.Epoch:
		notify(&storage.Raised{OK: o.epoch() == q.Epoch, Epoch: o.epoch(), Time: s.now()})
	default:
		s.transitions.liveRaise = &liveRaise{epoch: q.Epoch, notify: []func(*storage.Raised){notify}}
	}
}

// continueLiveRaise raises the epoch as soon as no commit is in flight. No commit starts until the
// raise has ended.
func (o *ownership) continueLiveRaise() {
	s := o.shard
	if s.transitions.liveRaise != nil && !s.transitions.liveRaise.asked && !s.gate.busy() {
		s.transitions.liveRaise.asked = true
		s.gate.reserve()
		s.rt.epochRaiser.Enqueue(o.raise(storage.Raise{Epoch: s.transitions.liveRaise.epoch, From: o.epoch()}))
	}
}

// finishLiveRaise handles the store's response to a live raise.
func (o *ownership) finishLiveRaise(result storage.Raised) {
	s := o.shard
	r := s.transitions.liveRaise
	s.transitions.liveRaise = nil
	s.gate.commitEnded()
	if result.OK {
		o.durableEpoch.Store(r.epoch)
		s.numbers.enter(r.epoch)
	}
	for _, notify := range r.notify {
		notify(&result)
	}
	if !result.OK {
		o.onFenced(result.Err, result.Epoch)
	}
}

// postponeLiveRaise tells the callers of a live raise that the shard's server has failed. The raise
// continues, but the callers must not wait for it, because they also have requests for the shards
// of other servers.
func (o *ownership) postponeLiveRaise(unknown storage.Raised) {
	if r := o.shard.transitions.liveRaise; r != nil {
		for _, notify := range r.notify {
			notify(&unknown)
		}
		r.notify = nil
	}
}

// endLiveRaise abandons a live raise. The callers that requested the raise must then raise the
// epoch in the store themselves.
func (o *ownership) endLiveRaise() {
	s := o.shard
	if r := s.transitions.liveRaise; r != nil {
		s.transitions.liveRaise = nil
		for _, notify := range r.notify {
			notify(nil)
		}
	}
}
