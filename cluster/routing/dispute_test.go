package routing_test

import (
	"testing"

	"github.com/quern-io/quern/cluster/routing"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// TestViewOverrulesAnAbandonedClaim checks that the view can replace an owner that has a higher
// epoch in the table, but only if that owner does not serve the shard.
func TestViewOverrulesAnAbandonedClaim(t *testing.T) {
	t.Parallel()
	const served, claimed, claimedHere, vacated = 0, 1, 2, 3
	w, a, _, c := three(t)
	w.give("b", served, claimed, claimedHere, vacated)
	claim := routing.Owner{Node: "c", Addr: c.srv.GRPCAddr(), Epoch: 100}
	c.local.epochs[served].Store(claim.Epoch)
	// The probe of the served shard gets a late answer, as it would from a busy node.
	answer := make(chan struct{})
	defer close(answer)
	c.deliver.Store(new(deliveryHook(func(*quernv1.PeerServiceDeliverRequest) *quernv1.PeerServiceDeliverResponse {
		<-answer
		return &quernv1.PeerServiceDeliverResponse{}
	})))
	a.Learn(served, claim, false)
	a.Learn(claimed, claim, true)
	a.Learn(claimedHere, routing.Owner{Node: "a", Epoch: claim.Epoch}, false)
	a.Learn(vacated, claim, true)
	a.Vacate(vacated)
	until(t, func() bool {
		return a.At(claimed).Node == "b" && a.At(claimedHere).Node == "b" && a.At(vacated).Node == "b"
	})

	// Start a second dispute and wait until the second dispute is settled. By then, the router has
	// examined the dispute about the served shard at least once.
	a.Learn(claimed, claim, false)
	until(t, func() bool { return a.At(claimed).Node == "b" })
	if got := a.At(served); got != claim {
		t.Errorf("the owner of the shard that c serves is %v", got)
	}
}
