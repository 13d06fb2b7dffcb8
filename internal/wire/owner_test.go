package wire_test

import (
	"testing"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
)

// TestOwnerTravelsInStatus checks that the status metadata names the owner, unless a name is not
// valid UTF-8.
func TestOwnerTravelsInStatus(t *testing.T) {
	t.Parallel()
	o := failure.Owner{Shard: 1 << 20, Node: "n1", Addr: "10.0.0.1:7411", Epoch: 1<<64 - 1}
	e, ok := wire.FromStatus(wire.Status(&failure.Error{Reason: failure.NotOwner, Message: "no", Owner: &o}))
	if !ok || e.Owner == nil || *e.Owner != o {
		t.Errorf("got %v", e)
	}
	if e, ok := wire.FromStatus(wire.Status(failure.New(failure.NotOwner, "no"))); !ok || e.Owner != nil {
		t.Errorf("got %v", e)
	}
	o.Node = "\xff"
	if e, ok := wire.FromStatus(wire.Status(&failure.Error{Reason: failure.NotOwner, Message: "no", Owner: &o})); !ok || e.Reason != failure.NotOwner || e.Owner != nil {
		t.Errorf("got %v", e)
	}
}
