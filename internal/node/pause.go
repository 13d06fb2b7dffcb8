package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
)

// pauseAgain is the interval between attempts to reach the shards that had no owner.
const pauseAgain = 50 * time.Millisecond

// PauseGrains suspends the delivery of messages and reminders to user-defined grains; see
// quern.Node.
func (n *Node) PauseGrains(ctx context.Context) error { return n.setPause(ctx, false) }

// ResumeGrains resumes the deliveries that PauseGrains suspended.
func (n *Node) ResumeGrains(ctx context.Context) error { return n.setPause(ctx, true) }

// setPause pauses or resumes every shard. The setting is stored, so it also applies to later owners.
func (n *Node) setPause(ctx context.Context, resume bool) error {
	return n.onShards(ctx, n.info.Shards, func() ([]uint32, error) { return n.setPauseHere(ctx, resume) }, func(to cluster.Member) ([]uint32, error) {
		return n.member.router.PauseShards(ctx, to.Name, to.Addr, resume)
	})
}

// onShards calls all nodes repeatedly, until owners have done the work for count shards. The functions do
// the work on this node and on another one, and return the shards for which it is done.
func (n *Node) onShards(ctx context.Context, count uint32, here func() ([]uint32, error), there func(cluster.Member) ([]uint32, error)) error {
	done := make(map[uint32]bool)
	again := time.NewTicker(pauseAgain)
	defer again.Stop()
	for {
		shards, err := n.onAllNodes(here, there)
		for _, shard := range shards {
			done[shard] = true
		}
		if e, ok := errors.AsType[*failure.Error](err); ok && !e.Retryable() && ctx.Err() == nil {
			return err
		}
		remaining := int(count) - len(done)
		if remaining <= 0 {
			return nil
		}
		select {
		case <-again.C:
		case <-ctx.Done():
			return failure.New(failure.DeadlineExceeded, "%d of %d shards could not be reached in time; repeat the call to finish: %v",
				remaining, count, cmp.Or(err, ctx.Err()))
		}
	}
}

// onAllNodes is one pass of onShards.
func (n *Node) onAllNodes(here func() ([]uint32, error), there func(cluster.Member) ([]uint32, error)) (shards []uint32, err error) {
	if n.member == nil {
		return here()
	}
	type answer struct {
		shards []uint32
		err    error
	}
	others := askOthers(n.member, func(to cluster.Member) (a answer) {
		a.shards, a.err = there(to)
		return a
	})
	var own answer
	own.shards, own.err = here()
	for _, a := range append(others(), own) {
		shards = append(shards, a.shards...)
		err = errors.Join(err, a.err)
	}
	return shards, err
}

// setPauseHere pauses or resumes the shards that this node owns, and returns them.
func (n *Node) setPauseHere(ctx context.Context, resume bool) ([]uint32, error) {
	if resume {
		return n.runtime.ResumeGrains(ctx)
	}
	return n.runtime.PauseGrains(ctx)
}
