package actors

import (
	"context"

	"github.com/quern-io/quern/storage"
)

// liveRaise is a request to raise the epoch of a served shard, which is regaining its lease or needs
// more numbers. The epoch is raised between two commits, and the shard keeps its memory, watches
// and waiting calls.
type liveRaise struct {
	epoch uint64
	asked bool
	own   bool // the shard has chosen the epoch, so the lease owner does not know it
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

// mustRaise reports whether the epoch has to be raised before the next commit starts.
func (o *ownership) mustRaise() bool {
	s := o.shard
	return s.transitions.liveRaise != nil || s.numbers.neededEpoch() > o.epoch()
}

// renewEpoch requests a live raise if the counters have reached the reserve of their epoch. No turn starts
// until the store has responded, so the reserve lasts however long that takes.
//
// The counters do not skip to the new epoch, but reach it only after the reserve. If the nodes do not share
// a store, the next owner learns the epoch from the shard's lock, which has been updated long before then.
func (o *ownership) renewEpoch() {
	s := o.shard
	needed := s.numbers.neededEpoch()
	if needed <= o.epoch() {
		return
	}
	s.gate.fill()
	if s.transitions.liveRaise == nil {
		s.transitions.liveRaise = &liveRaise{epoch: needed, own: true}
	}
}

// continueLiveRaise raises the epoch, if that is needed, as soon as no commit is in flight. No commit starts
// until the raise has ended.
func (o *ownership) continueLiveRaise() {
	s := o.shard
	o.renewEpoch()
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
		s.epochRaised()
		if r.own && o.term != nil {
			s.rt.ownershipEvents.Raised(s.id, r.epoch)
		}
	}
	for _, notify := range r.notify {
		notify(&result)
	}
	if !result.OK {
		o.onRaiseRefused(result)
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
