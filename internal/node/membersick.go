package node

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/internal/node/health"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

var errStoreAway = errors.New("the node cannot use the store")

// sick implements controller.Config.Sick.
func (m *member) sick() error {
	return cmp.Or(m.sickStore(), m.node.runtime.RaiseFailure(), m.speedometer.Slow())
}

// sickStore omits a replica that cannot commit at all, which controller.Config.Failing reports.
func (m *member) sickStore() error {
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

// measureSpeed runs the speedometer until ctx ends.
func (m *member) measureSpeed(ctx context.Context) {
	s := &m.speedometer
	s.Peers = m.neighbors
	s.Usage = m.node.env.Usage
	s.Ask = func(ctx context.Context, peer cluster.Member) (*quernv1.PeerSpeed, error) {
		return m.router.AskSpeed(ctx, peer.Name, peer.Addr)
	}
	if database, ok := m.node.store.(timeSource); ok && m.replica == nil {
		s.Database = func(ctx context.Context) error {
			_, err := database.Clock(ctx)
			return err
		}
	}
	s.Run(ctx)
}

// neighbors returns the other members that accept shards, in the order of their names. The list begins after
// this node's name, so that the nodes do not all probe the same ones.
func (m *member) neighbors() []cluster.Member {
	var before, after []cluster.Member
	byName := func(a, b cluster.Member) int { return strings.Compare(a.Name, b.Name) }
	for _, peer := range slices.SortedFunc(slices.Values(m.seen().Members), byName) {
		if !peer.Passing || peer.State != cluster.Ready {
			continue
		}
		switch strings.Compare(peer.Name, m.node.cfg.Node) {
		case -1:
			before = append(before, peer)
		case 1:
			after = append(after, peer)
		}
	}
	return append(after, before...)
}
