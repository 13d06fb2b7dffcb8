package node

import (
	"context"
	"errors"
	"math"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/node/health"
)

var errStoreAway = errors.New("the node cannot use the store")

// sick implements controller.Config.Sick. A replica that cannot commit at all is reported by
// controller.Config.Failing instead.
func (m *member) sick() error {
	if m.replica != nil {
		return m.replica.Current().Slow()
	}
	if s, ok := m.node.store.(interface{ Usable() bool }); ok && !s.Usable() {
		return errStoreAway
	}
	return nil
}

// well implements controller.Config.Well. It relies on the peer's findings, which earlier releases report too.
func (m *member) well(ctx context.Context, peer cluster.Member) bool {
	answer, err := m.router.AskActivity(ctx, peer.Name, peer.Addr, math.MaxInt64)
	return err == nil && health.CanTakeShards(answer.GetActivity())
}
