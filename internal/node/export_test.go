package node

import (
	"context"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/memory"
)

// OfRuntime returns what a controller has of a runtime whose store is shared.
func OfRuntime(r *actors.Runtime) (controller.Store, controller.Shards) {
	return epochs{runtime: r}, leased{r}
}

// OfMemory returns what a controller has of a runtime whose store is its own, and what takes
// the parts of copies that hand hands over elsewhere.
func OfMemory(r *actors.Runtime, s *memory.Store, hand func(context.Context, cluster.Member, *quernv1.PeerServiceCopyRequest) error) (
	controller.Store, controller.Copies, func(*quernv1.PeerServiceCopyRequest) error,
) {
	c := copies{s, hand}
	return epochs{r, s}, c, c.receive
}
