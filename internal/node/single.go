package node

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/storage"
)

// claim acquires all shards for a standalone node.
func (n *Node) claim(ctx context.Context) error {
	if err := n.runtime.ReadEpochs(ctx); err != nil {
		return err
	}
	epoch := 1 + cluster.BaseEpoch(n.env.TimeOfDay(), 0) // raised further if the store has a higher epoch
	claims := make([]actors.Claim, n.info.Shards)
	for i := range claims {
		claims[i] = actors.Claim{Shard: uint32(i), Epoch: epoch}
	}
	if n.cfg.postgres() {
		return n.lease(ctx, claims)
	}
	return n.runtime.Activate(ctx, claims)
}

// lease claims the shards of a store that other processes can also open. The node's exclusive
// access is only guaranteed for a limited time; see leaseExtended.
func (n *Node) lease(ctx context.Context, claims []actors.Claim) error {
	for remaining := claims; len(remaining) > 0; {
		asked := make([]storage.Raise, len(remaining))
		for i, c := range remaining {
			asked[i] = storage.Raise{Shard: c.Shard, Epoch: c.Epoch, Incarnation: n.incarnation}
		}
		raised, err := n.runtime.Raise(ctx, asked)
		if err != nil {
			return err
		}
		remaining = remaining[:0]
		for i, r := range raised {
			switch {
			case r.Err != nil:
				return r.Err
			case r.OK:
				n.runtime.Serve(actors.Lease{
					Shard: asked[i].Shard, Epoch: asked[i].Epoch, Time: r.Time, Until: time.Duration(n.trusted.Load()),
				})
			default:
				remaining = append(remaining, actors.Claim{Shard: asked[i].Shard, Epoch: n.nextEpoch(r.Epoch)})
			}
		}
	}
	return nil
}

// leaseExtended is called with the time until which this node has exclusive access to the store.
// The time refers to the lease clock, which keeps running while the process is suspended. The node
// sends no replies after its exclusive access has ended.
func (n *Node) leaseExtended(until time.Duration) {
	n.trusted.Store(int64(until))
	r := n.running.Load()
	if r == nil {
		return
	}
	shards := make([]uint32, n.info.Shards)
	for i := range shards {
		shards[i] = uint32(i)
	}
	r.Extend(shards, until)
}

// lost is called when another process may have taken over the store. It does nothing
// before the runtime has started, because no shard is served until then.
func (n *Node) lost(err error) {
	if r := n.running.Load(); r != nil {
		r.RaiseEpochs(err)
	}
}
