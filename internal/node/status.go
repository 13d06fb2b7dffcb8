package node

import (
	"context"

	"github.com/VictoriaMetrics/metrics"

	"github.com/quern-io/quern/cluster"
	"github.com/quern-io/quern/cluster/routing"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/machine"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Shards returns the number of shards of the store.
func (n *Node) Shards() uint32 { return n.info.Shards }

// Status lists the nodes of the cluster, the kinds that each node serves, and how many shards each
// node owns. Status never fails.
func (n *Node) Status(ctx context.Context) (*quernv1.ClusterServiceStatusResponse, error) {
	return n.status(ctx), nil
}

func (n *Node) status(ctx context.Context) *quernv1.ClusterServiceStatusResponse {
	if n.member != nil {
		return n.member.status(ctx)
	}
	owned := uint32(len(n.servedShards()))
	state := cluster.Ready
	switch {
	case n.draining.Load():
		state = cluster.Draining
	case owned == 0:
		state = cluster.Joining
	}
	self := &quernv1.ClusterNode{Node: n.cfg.Node, Addr: n.advertised(), State: string(state), Shards: owned, Kinds: n.cfg.kindNames()}
	n.describeSelf(self)
	return &quernv1.ClusterServiceStatusResponse{
		Store: n.info.Name, Durable: n.info.Durable, Nodes: []*quernv1.ClusterNode{self},
		ShardsTotal: n.info.Shards, ShardsOwned: owned,
	}
}

// servedShards returns the shards that this node serves, in ascending order.
func (n *Node) servedShards() (shards []uint32) {
	for shard := range n.info.Shards {
		if _, serving := n.runtime.Epoch(shard); serving {
			shards = append(shards, shard)
		}
	}
	return shards
}

// describeSelf fills in the details that only this process knows: its resource usage, paused
// shards, shard moves, replica state, backups and access file.
func (n *Node) describeSelf(to *quernv1.ClusterNode) {
	if n.member != nil {
		n.member.describeMoves(to)
		n.member.replica.Describe(to)
		to.LacksConsul = n.member.lacksConsul()
	}
	to.CpuSeconds, to.MemoryBytes = n.env.CPUTime().Seconds(), n.env.ResidentBytes()
	to.Release = machine.Release()
	if n.cfg.DataDir != "" {
		if usage, err := n.env.FS.GetDiskUsage(n.cfg.DataDir); err == nil {
			to.DiskFreeBytes = &usage.AvailBytes
		}
	}
	to.ShardsPaused = uint32(n.runtime.PausedShards())
	to.ShardsReadOnly = uint32(n.runtime.Containment().ReadOnlyShards)
	to.Backups = n.backups.Status()
	if n.access != nil {
		to.Access, to.AccessEnforced = n.access.Policy().Version, n.access.Enforced()
	}
}

// Where returns a key's shard and the node that owns the shard. The call fails with INVALID_KEY if
// the key is invalid, and with NOT_OWNER or MOVING while no node owns the shard.
func (n *Node) Where(_ context.Context, key string) (*quernv1.ClusterServiceWhereResponse, error) {
	if err := keyspace.Check(key); err != nil {
		return nil, err
	}
	if n.member != nil {
		return n.member.where(key)
	}
	shard := keyspace.Shard(key, n.info.Shards)
	epoch, serving := n.runtime.Epoch(shard)
	if !serving {
		return nil, failure.New(failure.NotOwner, "shard %d currently has no owner", shard)
	}
	return &quernv1.ClusterServiceWhereResponse{
		Key: key, Shard: shard, Node: n.cfg.Node, Addr: n.advertised(), Epoch: epoch,
	}, nil
}

func (n *Node) advertised() string {
	if n.cfg.Advertise != "" {
		return n.cfg.Advertise
	}
	return n.GRPCAddr()
}

// Name returns the node's name.
func (n *Node) Name() string { return n.cfg.Node }

// GRPCAddr returns the HOST:PORT of the gRPC listener, for use with client.Dial. The result is
// empty if the node has no gRPC listener.
func (n *Node) GRPCAddr() string {
	if n.server == nil {
		return ""
	}
	return n.server.GRPCAddr()
}

// HTTPAddr returns the HOST:PORT of the HTTP listener. The result is empty if Config.HTTP is
// empty.
func (n *Node) HTTPAddr() string {
	if n.server == nil {
		return ""
	}
	return n.server.HTTPAddr()
}

// Metrics returns the set that holds the node's metrics.
func (n *Node) Metrics() *metrics.Set { return n.cfg.Metrics }

// Routes implements server.Backend. It returns the owner of each shard.
func (n *Node) Routes(_ context.Context, version uint64) (*quernv1.ClusterServiceRoutesResponse, error) {
	state := cluster.Ready
	if n.draining.Load() {
		state = cluster.Draining
	}
	out := &quernv1.ClusterServiceRoutesResponse{
		ShardsTotal: n.info.Shards,
		Members:     []*quernv1.ClusterMember{{Node: n.cfg.Node, Addr: n.advertised(), Http: n.HTTPAddr(), State: string(state)}},
	}
	for shard := range n.info.Shards {
		if epoch, serving := n.runtime.Epoch(shard); serving {
			out.Routes = append(out.Routes, &quernv1.ShardRoute{Shard: shard, Node: n.cfg.Node, Epoch: epoch})
		}
	}
	return routing.WithVersion(out, version), nil
}
