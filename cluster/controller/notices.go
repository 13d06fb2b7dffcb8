package controller

import (
	"context"
	"errors"
	"log/slog"
	"slices"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/lease"
)

// The receiver of a shard would eventually see the free lock through its watch on the authority.
// To save time, the owner notifies the receiver directly. The owner also sends a notice as soon as
// the owner has stopped serving the shard, so that the receiver can raise the epoch while the lock
// is being released. Once the receiver is serving the shard, the receiver notifies all members,
// because those members may have calls that are waiting for the new owner. A lost notice only
// costs time.

// givenUp is a shard that is being released to a receiver.
type givenUp struct {
	to    cluster.Member
	offer Offer
}

// notices holds the unsent notices for one member.
type notices struct {
	to     cluster.Member
	offers []Offer
}

// notify queues a notice about the progress of a move. The notice is sent at the end of the cycle.
func (m *moves) notify(of givenUp) {
	n := m.notices[of.to.Incarnation]
	if n == nil {
		n = &notices{to: of.to}
		m.notices[of.to.Incarnation] = n
	}
	n.offers = append(n.offers, of.offer)
}

// released handles the outcome of a release, and notifies the receiver if the release succeeded.
func (c *core) released(r lease.Release, outcome lease.Outcome, index uint64) {
	of, found := c.moves.givenUp[r.Shard]
	if !found || r.Value.Clean.Handoff != idString(of.offer.Handoff) {
		return
	}
	delete(c.moves.givenUp, r.Shard)
	if outcome == lease.Done {
		of.offer.LockIndex = index
		c.moves.notify(of)
	}
}

// notifyServed queues a notice to all members that this node has started to serve a shard that
// another node owned.
func (c *core) notifyServed(shard uint32, epoch uint64) {
	for _, m := range c.members.List {
		if m.Passing && m.Incarnation != c.ctl.cfg.Member.Incarnation {
			c.moves.notify(givenUp{m, Offer{Shard: shard, Epoch: epoch, Served: true}})
		}
	}
}

// sendNotices sends the queued notices.
func (c *core) sendNotices(ctx context.Context) {
	ctl := c.ctl
	for id, n := range c.moves.notices {
		delete(c.moves.notices, id)
		ctl.running.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, offerTimeout)
			defer cancel()
			if err := ctl.cfg.Peers.Offer(ctx, n.to, ctl.cfg.Member.Incarnation, n.offers); err != nil {
				ctl.cfg.Logger.DebugContext(ctx, "notifying a member of shard moves failed", slog.String("node", n.to.Name), slog.Any("err", err))
			}
		})
	}
}

// unplaced holds offers that may have arrived before the placement that assigns their shards to
// this node, because the owner can learn of a placement first. The offers are accepted once this
// node has seen the placement too.
type unplaced struct {
	offers []Offer
	answer chan<- error // buffered, so sending never blocks
}

var errNotAccepting = errors.New("controller: this node is not accepting shards")

// isRequest reports whether o is an initial offer rather than a notice about the progress of a
// move.
func (o Offer) isRequest() bool { return !o.Served && !o.GivenUp }

// answerOffers accepts the offers whose shards are now assigned to this node.
func (c *core) answerOffers() {
	c.moves.unplaced = slices.DeleteFunc(c.moves.unplaced, func(u unplaced) bool {
		for _, o := range u.offers {
			if o.isRequest() && int(o.Shard) < len(c.want) && c.placement.known.Node(o.Shard) != c.ctl.cfg.Member.Name {
				return c.now() > c.moves.offered[o.Shard]+placementTimeout
			}
		}
		for _, o := range u.offers {
			if _, waits := c.moves.offered[o.Shard]; waits && o.isRequest() {
				c.moves.offered[o.Shard] = c.now() // the pause starts only now, because the owner serves the shard until this response arrives
			}
		}
		u.answer <- nil
		return true
	})
}

// expireOffers discards the offers that have not led to a move within the lock-delay.
func (c *core) expireOffers() {
	for shard, at := range c.moves.offered {
		if end := at + c.delay(); c.now() < end {
			c.moves.again(end)
		} else {
			c.endOffer(shard)
		}
	}
}

func (c *core) endOffer(shard uint32) {
	delete(c.moves.offered, shard)
	c.placement.reapply = true
}

// offered handles an offer or a notice about the progress of a move.
func (c *core) offered(from cluster.Incarnation, o Offer) {
	of := lease.Offer{Shard: o.Shard, Epoch: o.Epoch, Handoff: idString(o.Handoff)}
	switch {
	case o.Served:
		c.moves.unserved = slices.DeleteFunc(c.moves.unserved, func(shard uint32) bool { return shard == o.Shard })
		c.moves.pending = true
	case o.LockIndex != 0:
		value := cluster.LockValue{Epoch: o.Epoch, Owner: from, Clean: cluster.CleanRelease{Receiver: c.ctl.cfg.Member.Incarnation, Handoff: o.Handoff}}
		c.do(c.m.Freed(c.now(), o.Shard, lease.Lock{Index: o.LockIndex, Value: leaseValue(value)}))
	case o.GivenUp && c.ctl.cfg.Shared:
		c.do(c.m.GivenUp(c.now(), of))
	case !o.GivenUp:
		c.moves.offered[o.Shard], c.placement.reapply = c.now(), true
		c.do(c.m.Offered(c.now(), of))
	}
}
