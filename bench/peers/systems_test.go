//go:build long && linux

package peers

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/bench/peers/figures"
	"github.com/quern-io/quern/bench/peers/tpcc"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/admin"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
	"github.com/quern-io/quern/serve"
)

// The first argument of the test binary can make it a server.
const (
	nodeRole     = "serve"    // followed by the flags of a node
	serviceRole  = "service"  // followed by the arguments of runService
	workflowRole = "workflow" // followed by the arguments of runSteps
	limiterRole  = "limiter"  // followed by the arguments of runLimiter
)

func TestMain(m *testing.M) {
	flag.Parse()
	switch flag.Arg(0) {
	case nodeRole:
		os.Args = slices.Delete(os.Args, 1, 2)
		kinds := append(tpcc.Kinds(), accountKind(), vaultKind(), userKind(), purchaseKind(), playerKind(), refereeKind())
		serve.Program{Kinds: kinds}.Main()
	case serviceRole:
		log.Fatal(runService(flag.Arg(1), flag.Arg(2), flag.Arg(3)))
	case workflowRole:
		log.Fatal(runSteps(flag.Arg(1), flag.Arg(2)))
	case limiterRole:
		log.Fatal(runLimiter(flag.Arg(1), flag.Arg(2), flag.Arg(3)))
	default:
		debug.SetGCPercent(400) // the callers leave more of the processors to the servers
		m.Run()
	}
}

// A system is the servers of Quern or of a peer.
type system struct {
	name string
	cpu  func() time.Duration
}

func (s system) doing(step figures.Step) figures.Contender {
	return figures.Contender{System: s.name, CPU: s.cpu, Step: step}
}

// with returns the system with a further server.
func (s system) with(cpu func() time.Duration) system {
	return system{s.name, func() time.Duration { return s.cpu() + cpu() }}
}

// self returns the command that runs the test binary in a role.
func (t *trial) self(role string, args ...string) *exec.Cmd {
	path, err := os.Executable()
	must(t, err)
	return exec.Command(path, append([]string{role}, args...)...)
}

// start starts a server that ends with the trial. If it is a node, data is its directory.
func (t *trial) start(cmd *exec.Cmd, data string) *nodeproc.Process {
	cmd.SysProcAttr = nodeproc.EndWithParent()
	p, err := nodeproc.Run(cmd, data)
	must(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			said := p.Stderr()
			t.Logf("the log of %s ends with:\n%s", cmd, said[max(0, len(said)-500):])
		}
	})
	return p
}

// startTimeout limits each wait for servers that are starting.
const startTimeout = 2 * time.Minute

// await repeats a request to a server that is starting until the request succeeds.
func (t *trial) await(server *nodeproc.Process, request func(context.Context) error) {
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	var last error
	err := server.Until(ctx, func() bool {
		last = request(ctx)
		return last == nil
	})
	must(t, errors.Join(last, err))
}

// A deployment is a node or a cluster.
type deployment struct {
	system

	client     *client.Client
	grpc, http []string
	nodes      []func() time.Duration // the CPU time of each
}

func (t *trial) nodeCommand(data string, flags ...string) *exec.Cmd {
	return t.self(nodeRole, append(flags, "--data", data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")...)
}

// connect waits until the nodes are ready.
func (t *trial) connect(name string, nodes ...*nodeproc.Process) (d deployment) {
	ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
	defer cancel()
	var pids []int
	for _, node := range nodes {
		at, err := node.Ready(ctx)
		must(t, err)
		d.grpc = append(d.grpc, at.GRPC)
		d.http = append(d.http, at.HTTP)
		d.nodes = append(d.nodes, figures.CPUOf(node.PID()))
		pids = append(pids, node.PID())
	}
	c, err := client.Dial(t.Context(), strings.Join(d.grpc, ","))
	must(t, err)
	t.Cleanup(func() { _ = c.Close() })
	d.client = c
	d.system = system{name, figures.CPUOf(pids...)}
	return d
}

func (t *trial) startNode() deployment {
	data := t.TempDir()
	return t.connect(figures.OneNode, t.start(t.nodeCommand(data), data))
}

// startInMemory starts a node that stores nothing. It has no directory in which to announce its addresses.
func (t *trial) startInMemory() (d deployment) {
	addr := freeport.Addr(t)
	node := t.start(t.self(nodeRole, "--store", quern.StoreMemory, "--listen", addr, "--http", "127.0.0.1:0"), "")
	t.await(node, func(ctx context.Context) (err error) {
		d.client, err = client.Dial(ctx, addr)
		return err
	})
	t.Cleanup(func() { _ = d.client.Close() })
	d.system = system{figures.OneNode + figures.NotDurable, figures.CPUOf(node.PID())}
	return d
}

// startDeployments starts a single node, and a replicated cluster with each placement.
func (t *trial) startDeployments() []deployment {
	return []deployment{
		t.startNode(),
		t.startCluster(figures.Leader, quern.StoreReplicated, quern.PlacementLeader),
		t.startCluster(figures.Spread, quern.StoreReplicated, quern.PlacementSpread),
	}
}

// startCluster starts Consul and three nodes, and waits until the shards are in their places and all replicas vote.
func (t *trial) startCluster(name, store, placement string) deployment {
	consul := testservice.Consul(t, consulproc.Options{})
	var nodes []*nodeproc.Process
	for _, node := range numbered("n", 3) {
		data := t.TempDir()
		cmd := t.nodeCommand(data, "--node", node, "--store", store, "--placement", placement, "--consul", consul.Addr(), "--cluster", "figures")
		nodes = append(nodes, t.start(cmd, data))
	}
	d := t.connect(name, nodes...)
	d.system = d.with(figures.CPUOf(consul.PID()))
	owners := len(nodes)
	if placement == quern.PlacementLeader {
		owners = 1
	}
	t.await(nodes[0], func(ctx context.Context) error {
		status, err := admin.Of(d.client).Status(ctx)
		var full, voting int
		for _, n := range status.GetNodes() {
			if n.GetShards() >= status.GetShardsTotal()/uint32(owners) {
				full++
			}
			if store != quern.StoreReplicated || n.GetReplica() == "votes" {
				voting++
			}
		}
		if err == nil && (voting != len(nodes) || full != owners) {
			return fmt.Errorf("the cluster has not settled: %v", status)
		}
		return err
	})
	return d
}

// connections is the size of each pool for PostgreSQL. That of pgx is 4 on a small machine.
const connections = 32

// A postgres is a server with a large cache and rare checkpoints, unless its settings say otherwise.
type postgres struct {
	system
	*pgproc.Server
}

func (t *trial) startPostgres(settings ...string) postgres {
	tuned := []string{"shared_buffers=1GB", "max_wal_size=8GB", "checkpoint_timeout=1h", "random_page_cost=1.1", "jit=off"}
	server := testservice.Postgres(t, slices.Concat(tuned, settings)...)
	t.uses(figures.Postgres, server.Version())
	return postgres{system{figures.Postgres, server.CPU}, server}
}

func (p postgres) poolURL() string { return p.URL(fmt.Sprint("pool_max_conns=", connections)) }

func (t *trial) pool(p postgres) *pgxpool.Pool {
	pool, err := pgxpool.New(t.Context(), p.poolURL())
	must(t, err)
	t.Cleanup(pool.Close)
	return pool
}

func (t *trial) execute(pool *pgxpool.Pool, sql string) {
	_, err := pool.Exec(t.Context(), sql)
	must(t, err)
}
