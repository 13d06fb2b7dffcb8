package node

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/controller"
	"github.com/quern-io/quern/internal/node/health"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/storage/replicated"
)

var errStoreAway = errors.New("the node cannot use the store")

// sick implements controller.Config.Sick.
func (m *member) sick() error {
	probed := m.prober.Sick()
	if errors.Is(probed, controller.ErrBadLink) { // it may be the cause of the other problems
		return probed
	}
	return cmp.Or(m.sickStore(), m.node.runtime.RaiseFailure(), probed)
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

// well implements controller.Config.Well. It relies on the peer's findings.
func (m *member) well(ctx context.Context, peer cluster.Member) bool {
	answer, err := m.router.AskActivity(ctx, peer.Name, peer.Addr, math.MaxInt64)
	return err == nil && health.CanTakeShards(answer.GetActivity())
}

// stranded returns an error if this node should step aside because of a link, but cannot say so in Consul.
func (m *member) stranded() error {
	if err := m.prober.Sick(); errors.Is(err, controller.ErrBadLink) && !m.controller.Load().Answered() {
		return err
	}
	return nil
}

// cutOff implements readiness.Link.CutOff. A node that is unready for another reason, such as its disk, still forwards calls.
func (m *member) cutOff() error {
	alone := m.replica != nil && errors.Is(m.replica.Failing(), replicated.ErrNoMajority)
	if alone || m.router.Isolated() || m.prober.MissesOwner() || m.seen().Err != nil {
		return m.ready() // nil if the fault is the owner's
	}
	return nil
}

// echoer is a store on a database server.
type echoer interface {
	Echo(ctx context.Context, data []byte) error
}

// probeLinks runs the prober until ctx ends.
func (m *member) probeLinks(ctx context.Context) {
	p, padding := &m.prober, make([]byte, replicated.PaddingBytes)
	p.Nodes = m.runningNodes
	p.Usage = func() (time.Duration, float64) { return m.node.env.CPUTime(), m.node.env.Processors() }
	p.Ask = func(ctx context.Context, peer cluster.Member) (*quernv1.PeerServiceDescribeResponse, error) {
		return m.router.Probe(ctx, peer.Name, peer.Addr, padding)
	}
	p.Lacks = func() (consul, store bool) {
		return !m.controller.Load().Answered(), m.replica != nil && m.replica.Failing() != nil
	}
	if database, ok := m.node.store.(echoer); ok {
		p.Database = func(ctx context.Context) error { return database.Echo(ctx, padding) }
	}
	p.Run(ctx)
}

// runningNodes implements health.Prober.Nodes.
func (m *member) runningNodes() (self health.Node, others []health.Node) {
	v := m.seen()
	self.Member = v.Self
	for i, owned := range v.Owned() {
		if of := v.Members[i]; of.Incarnation == self.Incarnation {
			self.Owns = owned > 0
		} else if of.Passing {
			others = append(others, health.Node{Member: of, Owns: owned > 0})
		}
	}
	slices.SortFunc(others, func(a, b health.Node) int { return strings.Compare(a.Name, b.Name) })
	return self, others
}
