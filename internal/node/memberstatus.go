package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// describeTimeout limits the wait for other nodes to describe themselves.
const describeTimeout = 500 * time.Millisecond

// describer asks another node for the details that only that node knows. It must be safe for concurrent use.
type describer func(node, addr string) (*quernv1.ClusterNode, error)

// describe fills in the details of the other running nodes. It skips a node for which ask fails.
func (m *member) describe(nodes []*quernv1.ClusterNode, ask describer) {
	var all sync.WaitGroup
	for _, to := range nodes {
		if to.GetNode() == m.node.cfg.Node || to.GetState() == wire.StateUnreachable {
			continue
		}
		all.Go(func() {
			if reported, err := ask(to.GetNode(), to.GetAddr()); err == nil {
				copyDetails(to, reported)
			}
		})
	}
	all.Wait()
}

// describeAbsent asks the nodes whose replicas seem to be away.
func (m *member) describeAbsent(ctx context.Context, nodes []*quernv1.ClusterNode) {
	var all sync.WaitGroup
	for _, to := range nodes {
		if to.GetReplica() != wire.ReplicaAway {
			continue
		}
		all.Go(func() {
			if reported, err := m.askNode(ctx, to.GetNode(), to.GetAddr()); err == nil {
				correctAbsent(to, reported)
			}
		})
	}
	all.Wait()
}

// correctAbsent corrects the status of a node that has responded, if its replica seemed to be away. A node
// leaves Consul while it cannot commit, so all nodes do if there is no majority.
func correctAbsent(to, reported *quernv1.ClusterNode) {
	if to.GetReplica() == wire.ReplicaAway {
		copyDetails(to, reported)
		to.State, to.Kinds = string(cluster.Joining), reported.GetKinds()
	}
}

// askNode has a node describe itself, within describeTimeout. It may be this node.
func (m *member) askNode(ctx context.Context, name, addr string) (*quernv1.ClusterNode, error) {
	if name == m.node.cfg.Node {
		return m.description(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	return m.router.Describe(ctx, name, addr)
}

// description returns what this node reports about itself.
func (m *member) description() *quernv1.ClusterNode {
	n := m.node
	self := &quernv1.ClusterNode{Node: n.cfg.Node, Kinds: n.cfg.kindNames(), Shards: uint32(len(n.servedShards()))}
	n.describeSelf(self)
	return self
}

// copyDetails adds the details that a node has reported about itself.
func copyDetails(to, reported *quernv1.ClusterNode) {
	to.Shards = min(to.GetShards(), reported.GetShards()) // a lock does not prove that its shard is served
	to.LeadsStore = reported.GetLeadsStore()
	to.CpuSeconds, to.MemoryBytes = reported.GetCpuSeconds(), reported.GetMemoryBytes()
	to.Access = reported.GetAccess()
	to.AccessEnforced = reported.GetAccessEnforced()
	to.ShardsPaused = reported.GetShardsPaused()
	to.ShardsReadOnly = reported.GetShardsReadOnly()
	to.AccessUnknown = false
	to.Moves = reported.GetMoves()
	to.MovesReceived = reported.GetMovesReceived()
	to.Arrivals = reported.GetArrivals()
	to.MovePauseMedian, to.MovePauseLongest = reported.GetMovePauseMedian(), reported.GetMovePauseLongest()
	to.Replica, to.ReplicasBehind = reported.GetReplica(), reported.GetReplicasBehind()
	to.Backups = reported.GetBackups()
	to.Release = reported.GetRelease()
	to.DiskFreeBytes = reported.DiskFreeBytes
	to.HandingOverVote = reported.GetHandingOverVote()
	to.LacksConsul = reported.GetLacksConsul()
}

// lacksConsul reports whether Consul fails to respond. A node that cannot commit has ended its session, and cannot tell.
func (m *member) lacksConsul() bool {
	ctl := m.controller.Load()
	return ctl != nil && !ctl.Answered() && (m.replica == nil || m.replica.Failing() == nil)
}

// describeMoves fills in this node's information about shard moves.
func (m *member) describeMoves(to *quernv1.ClusterNode) {
	ctl := m.controller.Load()
	if ctl == nil {
		return
	}
	for _, a := range ctl.Arrivals() {
		to.Arrivals = append(to.Arrivals, &quernv1.ShardArrival{Shards: a.Shards, From: a.From, Why: string(a.Why), AtMs: a.At.UnixMilli()})
	}
	moves := ctl.Moves()
	for _, shard := range slices.Sorted(maps.Keys(moves.Shards)) {
		m := moves.Shards[shard]
		to.Moves = append(to.Moves, &quernv1.ShardMove{Shard: shard, To: m.To, TakenBack: uint32(m.TakenBack), Why: m.Why})
	}
	to.MovesReceived = uint32(moves.Received)
	to.MovePauseMedian, to.MovePauseLongest = moves.Median.Seconds(), moves.Longest.Seconds()
}

// status returns the state of all nodes.
func (m *member) status(ctx context.Context) *quernv1.ClusterServiceStatusResponse {
	out := m.statusFrom(func(node, addr string) (*quernv1.ClusterNode, error) { return m.askNode(ctx, node, addr) })
	m.describeAbsent(ctx, out.GetNodes())
	wire.JudgeStops(out)
	return out
}

// statusFrom is like status, with the given source of the other nodes' details. It asks only the nodes that Consul
// lists as running.
func (m *member) statusFrom(ask describer) *quernv1.ClusterServiceStatusResponse {
	v := m.seen()
	out := &quernv1.ClusterServiceStatusResponse{
		Cluster: m.node.cfg.Cluster, Store: m.node.info.Name, Durable: m.node.info.Durable, ShardsTotal: m.node.info.Shards,
	}
	owned := shardsByNode(v.Members, v.Owned())
	for _, member := range v.Nodes() {
		c := &quernv1.ClusterNode{Node: member.Name, Addr: member.Addr, State: stateOf(&member), Shards: uint32(owned[member.Name])}
		if member.Kinds != "" {
			c.Kinds = strings.Split(member.Kinds, ",")
		}
		if member.Incarnation == m.node.incarnation {
			m.node.describeSelf(c)
			c.Shards = min(c.GetShards(), uint32(len(m.node.servedShards())))
		} else {
			c.AccessUnknown = member.Protocol >= accessProtocol // cleared when the node responds
		}
		out.Nodes = append(out.Nodes, c)
	}
	m.describe(out.GetNodes(), ask)
	for _, n := range out.GetNodes() {
		if n.GetState() != wire.StateUnreachable {
			out.ShardsOwned += n.GetShards()
		}
	}
	m.replica.DescribeCluster(out)
	for _, n := range out.GetNodes() {
		if n.GetNode() == m.node.cfg.Node && n.GetState() == wire.StateUnreachable {
			correctAbsent(n, m.description())
		}
	}
	return out
}

// shardsByNode takes the shard count of each member in controller.View.Members, and sums the
// counts by node name. The sum for a running node excludes the shards that the node's dead
// processes still hold, because no node serves those shards.
func shardsByNode(members []cluster.Member, owned []int) map[string]int {
	shards := make(map[string]int, len(members))
	for i := range members {
		if m := &members[i]; m.Passing {
			shards[m.Name] = owned[i]
		} else {
			shards[m.Name] += owned[i]
		}
	}
	return shards
}

// where returns the owner of a key.
func (m *member) where(key string) (*quernv1.ClusterServiceWhereResponse, error) {
	shard := keyspace.Shard(key, m.node.info.Shards)
	of, epoch, ok := m.seen().Owner(shard)
	if !ok {
		return nil, failure.New(failure.Moving, "shard %d currently has no owner", shard).After(100 * time.Millisecond)
	}
	return &quernv1.ClusterServiceWhereResponse{Key: key, Shard: shard, Node: of.Name, Addr: of.Addr, Epoch: epoch}, nil
}

// ready returns nil if the node can accept operations, or else the reason why it cannot.
func (m *member) ready() error {
	v := m.seen()
	switch {
	case v.Err != nil:
		return v.Err
	case v.Aside:
		return fmt.Errorf("quern: the node has left its shards to other nodes: %w", v.Sick)
	case v.Self.State == cluster.Joining:
		return errors.Join(errors.New("quern: the node has not joined the cluster yet"), m.replica.Ready())
	case m.replica == nil && m.router.Isolated(): // a replica knows by itself
		return errors.New("quern: the node can reach neither Consul nor any other node")
	default:
		return errors.Join(m.replica.Ready(), m.stranded())
	}
}
