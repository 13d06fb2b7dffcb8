package sim_test

import (
	"context"
	"slices"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/storage"
)

// This file aims faults at joints. A joint is in flight for only a few milliseconds, and
// can be torn only if something happens to some of its shards during that time.

const (
	replicatedJoint path = "joint in the Raft log"
	leaderJoint     path = "joint with all shards on the leader"
	fencedJoint     path = "joint with a fenced shard"
	struckJoint     path = "node lost within a joint"
)

var (
	stealEpoch = fault{"stolen epoch", strike.stealEpoch}
	loseJoiner = fault{"loss within a joint", strike.loseJoiner}
)

// withJointFaults returns the plan with faults that wait for a joint in its first phase, which has the given length.
// If one node has all shards, each loss strikes that node.
func (p plan) withJointFaults(length time.Duration) plan {
	d := newDice(p.seed, 20)
	for _, kind := range []*fault{&stealEpoch, &stealEpoch, &stealEpoch, &loseJoiner, &loseJoiner} {
		p.schedule = append(p.schedule, event{
			at: d.upTo(length), lasts: time.Second + d.upTo(length/8), kind: kind, other: d.IntN(60), variant: d.IntN(1 << 10),
		})
	}
	return p
}

// A startingJoint is a joint whose commit waits until the channel proceed is closed.
type startingJoint struct {
	process *process
	store   storage.Store
	batches []storage.Batch
	proceed chan struct{}
}

// offerJoint hands a joint to a fault, if one is waiting, and returns when the commit may proceed.
func (p *process) offerJoint(store storage.Store, batches []storage.Batch) {
	j := startingJoint{p, store, batches, make(chan struct{})}
	select {
	case p.world.joints <- j:
		<-j.proceed
	default:
	}
}

// sharing has the methods that the runtime uses of the replicated store, but not of the embedded one.
type sharing interface {
	Confirm(ctx context.Context, epochs []storage.ShardEpoch) []storage.Verdict
	CatchUp(ctx context.Context) (context.Context, error)
}

// jointStore counts the joints of a process, and hands them to the faults that wait for one.
type jointStore struct {
	*checkedReads
	sharing

	process *process
}

var _ interface {
	storage.Witness
	storage.Lagging
} = (*jointStore)(nil)

// watchJoints puts a jointStore in front of the replicated store.
func (p *process) watchJoints(cfg *actors.Config) {
	if p.world.servers != nil {
		return
	}
	inner, ok := cfg.Store.(interface {
		localStore
		sharing
	})
	if !ok {
		p.world.violate("the store is a %T, whose joints cannot be watched", cfg.Store)
		return
	}
	cfg.Store = &jointStore{&checkedReads{localStore: inner, world: p.world}, inner, p}
}

func (s *jointStore) Commit(ctx context.Context, batches []storage.Batch) []storage.Verdict {
	w := s.process.world
	if w.keepsMovedTask {
		batches = slices.Clone(batches)
		if at := w.stops.keepMovedTask(s.process.machine, batches); at >= 0 {
			verdicts := s.checkedReads.Commit(ctx, batches)
			verdicts[at] = storage.Verdict{Status: storage.Unclear, Err: context.DeadlineExceeded}
			return verdicts
		}
	}
	first := slices.IndexFunc(batches, func(b storage.Batch) bool { return b.Joint != 0 })
	if first < 0 || s.process.dead.Load() {
		return s.checkedReads.Commit(ctx, batches)
	}
	end := storage.JointEnd(batches, first)
	s.process.offerJoint(s, batches[first:end])
	if w.tearsJoints {
		batches = slices.Clone(batches)
		for i := range batches {
			batches[i].Joint = 0
		}
	}
	verdicts := s.checkedReads.Commit(ctx, batches)
	switch {
	case slices.ContainsFunc(verdicts[first:end], func(v storage.Verdict) bool { return v.Status == storage.Fenced }):
		w.take(fencedJoint)
	case verdicts[first].Status != storage.Done:
	case w.uses(onLeader) && s.process.leads():
		w.take(leaderJoint)
	default:
		w.take(replicatedJoint)
	}
	return verdicts
}

// awaitJoint returns the next joint of any node, unless none begins within cuePatience.
func (s strike) awaitJoint() (j startingJoint, ok bool) {
	patience := time.NewTimer(cuePatience)
	defer patience.Stop()
	select {
	case j = <-s.joints:
		return j, true
	case <-patience.C:
		return j, false
	}
}

// stealEpoch raises the epoch of one shard of a joint just before the commit, as a node would that has got the
// shard's lock by a fault of Consul. The store must then refuse the other shards too.
func (s strike) stealEpoch() bool {
	j, ok := s.awaitJoint()
	if !ok {
		return false
	}
	defer close(j.proceed)
	b := j.batches[s.other%len(j.batches)]
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	raised, err := j.store.Raise(ctx, []storage.Raise{{Shard: b.Shard, Epoch: b.Epoch + 1, From: b.Epoch}})
	return err == nil && raised[0].OK
}

// loseJoiner strikes a node while its joint is on the way to the store, or the verdict on the way back.
func (s strike) loseJoiner() bool {
	j, ok := s.awaitJoint()
	if !ok {
		return false
	}
	close(j.proceed)
	d := newDice(uint64(s.variant), 20)
	pass(time.Duration(d.Int64N(int64(2 * (s.latency + s.syncTime)))))
	s.victim = j.process.machine
	s.take(struckJoint)
	return oneOf(d, strike.cutPower, strike.isolate, strike.pause)(s)
}
