package routing

import (
	"context"
	"errors"
	"sync"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// If two owners are reported for a shard, the table keeps the owner with the higher epoch. But an
// epoch in a lock is only a claim until the store has recorded that epoch. If the authority is
// wiped or restored before then, the next owner may get the same or a lower epoch, and the table
// would keep the abandoned claim forever. A fresh view therefore overrules an entry whose node
// does not serve the shard.

// disputes holds the entries that contradicted the last fresh view, by shard.
type disputes map[uint32]*route

// settle compares the table with a fresh view, and returns the entries that contradict the view.
// If an entry also contradicted the previous view and the entry's node does not serve the shard,
// settle replaces the entry with the view's owner.
func (r *Router) settle(v View, before disputes) (now disputes) {
	ctx, cancel := context.WithTimeout(r.ctx, askTimeout)
	defer cancel()
	var probes sync.WaitGroup
	defer probes.Wait()
	for shard := range r.shards {
		known := r.table.at(shard)
		viewed, ok := v.Owner(shard)
		if !ok || (viewed.Node == known.owner.Node && viewed.Addr == known.owner.Addr) {
			continue
		}
		if now == nil {
			now = make(disputes)
		}
		now[shard] = known
		if before[shard] != known {
			continue // The first time that the view and the table differ, the view is usually just a moment behind the table.
		}
		probes.Go(func() {
			if !r.mayServe(ctx, shard, known) && r.table.overrule(shard, known, viewed, r.peerOf) {
				r.tableChanged()
			}
		})
	}
	return now
}

// mayServe reports whether the node of an entry may be serving the shard. mayServe probes the node
// with an empty delivery of messages, which only the owner accepts and which changes nothing.
func (r *Router) mayServe(ctx context.Context, shard uint32, at *route) bool {
	if at.peer == nil {
		return at.owner.Node == r.self && r.Serving(shard)
	}
	in := &quernv1.PeerServiceDeliverRequest{Shard: shard, FromShard: shard}
	_, err := call[quernv1.PeerServiceDeliverResponse](ctx, r, at.peer.peerKey, quernv1.PeerService_Deliver_FullMethodName, in)
	return !errors.Is(err, failure.NotOwner) && !errors.Is(err, failure.Unreachable)
}
