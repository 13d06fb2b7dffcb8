package node

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/storage"
	"github.com/quern-io/quern/storage/postgres"
)

// acceptancePoll is how often a node looks whether an operator has accepted a loss.
const acceptancePoll = 250 * time.Millisecond

// loss returns an error if a PostgreSQL server of the node may have lost commits.
func (n *Node) loss() error {
	if store, ok := n.store.(onServers); ok {
		return store.Loss()
	}
	return nil
}

// awaitAcceptance holds up the start of a node while a server may have lost commits. The node
// listens meanwhile, so that an operator can accept the loss.
func (n *Node) awaitAcceptance(ctx context.Context) error {
	loss := n.loss()
	if loss == nil {
		return nil
	}
	if !n.cfg.listens() {
		return fmt.Errorf("quern: %w; that command needs Config.Listen, so set it, or run quern restore --store URL instead", loss)
	}
	if err := n.listen(ctx, backend{n}, n); err != nil {
		return err
	}
	n.cfg.Logger.WarnContext(ctx, "waiting for an operator", slog.String("grpc", n.GRPCAddr()), slog.Any("err", loss))
	for n.loss() != nil {
		if !wake.After(acceptancePoll, ctx.Done()) {
			return fmt.Errorf("quern: waiting for an operator: %w: %w", ctx.Err(), loss)
		}
	}
	return nil
}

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

// followAcceptances takes all shards again whenever an operator has accepted a loss, because the loss has stopped
// them. The returned function ends that.
func (n *Node) followAcceptances(ctx context.Context, store *postgres.Store) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	served := store.Era()
	var following sync.WaitGroup
	following.Go(func() {
		for wake.After(acceptancePoll, ctx.Done()) {
			era := store.Era()
			if era == served || store.Loss() != nil {
				continue
			}
			if err := n.reclaim(ctx); err == nil {
				served = era
			} else if ctx.Err() == nil {
				n.cfg.Logger.WarnContext(ctx, "cannot take the shards again, retrying", slog.Any("err", err))
			}
		}
	})
	return func() {
		cancel()
		following.Wait()
	}
}

// reclaim ends the leases of all shards, and takes new ones.
func (n *Node) reclaim(ctx context.Context) error {
	claims := make([]actors.Claim, n.info.Shards)
	for shard := range n.info.Shards {
		n.runtime.Revoke(shard, math.MaxUint64)
		last, _ := n.runtime.Epoch(shard)
		claims[shard] = actors.Claim{Shard: shard, Epoch: n.nextEpoch(last + 1)} // a shard that was reloading may still reach last+1
	}
	return n.lease(ctx, claims)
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
