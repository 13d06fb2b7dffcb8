package testnode

import (
	"context"
	"time"

	"github.com/quern-io/quern/cluster/clustertest"
	"github.com/quern-io/quern/internal/node"
	"github.com/quern-io/quern/internal/test/rig/memnet"
	"github.com/quern-io/quern/storage/replicated"
)

// A Cluster is the network and the Consul of some nodes in a synctest bubble.
type Cluster struct {
	Consul  *clustertest.FakeConsul
	Network *memnet.Network

	name   string
	booted time.Time
}

// NewCluster returns a cluster without nodes, whose network delays each message by up to the given latency.
func NewCluster(name string, latency time.Duration) *Cluster {
	return &Cluster{Consul: clustertest.New(), Network: memnet.New(1, latency), name: name, booted: time.Now().Add(-time.Hour)}
}

// A Process is one run of a node.
type Process struct {
	*node.Node // nil until Open has succeeded

	Host   *memnet.Host
	Consul *clustertest.Client

	of *Cluster
}

// NewProcess returns a process on the machine with the given address. It runs no node yet.
func (c *Cluster) NewProcess(ip string) *Process {
	return &Process{Host: c.Network.Host(ip), Consul: c.Consul.Connect(c.name, 0), of: c}
}

// Open starts the node. If cfg.Cluster is the name of the cluster, the node becomes a member. If it is empty, the node
// only uses the network.
func (p *Process) Open(ctx context.Context, cfg node.Config, env node.Environment) (err error) {
	if cfg.Cluster != "" {
		cfg.Consul = "consul.invalid:8500"
		env.Authority = authority{p.Consul}
	}
	cfg.Insecure = true // the network exists only in memory
	env.Bind, env.Connect = p.Host.Listen, p.Host.Dial
	env.SinceBoot = func() time.Duration { return time.Since(p.of.booted) }
	p.Node, err = node.OpenIn(ctx, cfg, env)
	return err
}

// Disconnect cuts the process off from Consul and from all other processes, for good.
func (p *Process) Disconnect() {
	p.Consul.Cut()
	p.Host.Kill()
}

// Kill stops the node without notifying Consul or the other nodes.
func (p *Process) Kill() {
	p.Disconnect()
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = p.Close(ctx) // it only ends the goroutines
}

// SmallReplica is a value for Environment.Replica. It keeps a replica from filling a megabyte of each log file with zeros.
func SmallReplica(o *replicated.Options) { o.Limits.LogFileBytes = 64 << 10 }

type authority struct{ *clustertest.Client }

func (authority) Watch(context.Context) {}
func (authority) Close()                {}
