//go:build long

package peers

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/faultfs"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/pgproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// A site starts systems with the delays of a deployment, which add to those of the machine.
type site struct {
	name string
	// roundTrip applies between any two of the client, the nodes and PostgreSQL. sync applies to every disk.
	roundTrip, sync time.Duration
}

var (
	loopback   = site{name: "loopback"}
	threeZones = site{name: "three zones", roundTrip: time.Millisecond, sync: 1500 * time.Microsecond}
	sites      = []site{loopback, threeZones}
)

// A deployment is Quern at a site.
type deployment struct {
	name   string
	client *client.Client
	cpu    func() time.Duration // of all its servers
}

// startDeployments starts Quern in each way that suits the site.
func (s site) startDeployments(t *testing.T) (all []deployment) {
	t.Helper()
	t.Setenv(syncDelayEnv, s.sync.String())
	if s == loopback {
		one := startBankNode(t, quern.StoreEmbedded)
		all = append(all, deployment{"one node", one.client, cpuOf(one.nodes)})
	}
	consul := testservice.Consul(t, consulproc.Options{}).Addr()
	for _, placement := range []string{quern.PlacementSpread, quern.PlacementLeader} {
		c, nodes := s.startCluster(t, consul, quern.StoreReplicated, placement)
		all = append(all, deployment{"three replicated nodes, " + placement, c, cpuOf(nodes)})
	}
	server, url := s.startPostgres(t)
	c, nodes := s.startCluster(t, consul, url, quern.PlacementLeader)
	cpu := func() time.Duration { return cpuOf(nodes)() + server.CPU() }
	return append(all, deployment{"three nodes on PostgreSQL, leader", c, cpu})
}

// startCluster starts three nodes of the test binary, under a name of their own in Consul.
func (s site) startCluster(t *testing.T, consul, store, placement string) (*client.Client, []*nodeproc.Process) {
	t.Helper()
	self, err := os.Executable()
	must(t, err)
	cluster := fmt.Sprintf("peers-%d", rand.Uint32())
	var nodes []*nodeproc.Process
	var addrs []string
	for _, name := range []string{"n1", "n2", "n3"} {
		listen := freeport.Addr(t)
		addr := listen
		if s.roundTrip > 0 {
			addr = s.startProxy(t, "tcp", listen)
		}
		node, err := nodeproc.Serve(self, t.TempDir(), "--node", name, "--listen", listen, "--advertise", addr, "--http", "127.0.0.1:0",
			"--store", store, "--placement", placement, "--consul", consul, "--cluster", cluster)
		must(t, err)
		t.Cleanup(node.Kill)
		nodes = append(nodes, node)
		addrs = append(addrs, addr)
	}
	for _, node := range nodes {
		addrOf(t, node) // waits until it is ready
	}
	c := connect(t, strings.Join(addrs, ","), client.Options{})
	awaitPlacement(t, c, placement)
	return c, nodes
}

// startPostgres starts a server with a large cache and rare checkpoints. It has no standby. Instead,
// each flush of its log waits as long as it would for a synchronous one.
func (s site) startPostgres(t *testing.T) (server *pgproc.Server, url string) {
	t.Helper()
	server = testservice.Postgres(t, "shared_buffers=1GB", "max_wal_size=8GB", "checkpoint_timeout=1h", "max_connections=1000",
		"commit_siblings=0", fmt.Sprint("commit_delay=", (s.roundTrip+s.sync).Microseconds()))
	if s.roundTrip == 0 {
		return server, server.URL()
	}
	return server, fmt.Sprintf("postgres://%s@%s/%[1]s?sslmode=disable", pgproc.Role, s.startProxy(t, "unix", server.Socket()))
}

// connections returns the size of a pool for PostgreSQL. With delays, a connection mostly waits, so each caller gets one.
func (s site) connections(callers int) int {
	if s == loopback {
		return min(callers, tunedConnections)
	}
	return callers
}

// syncDelayEnv tells a node how long to wait before each sync.
const syncDelayEnv = "PEERS_SYNC_DELAY"

// delaySyncs applies syncDelayEnv to the stores of this process.
func delaySyncs() {
	delay, _ := time.ParseDuration(os.Getenv(syncDelayEnv)) // 0 if it is not set
	if delay == 0 {
		return
	}
	vfs.Default = faultfs.Wrap(vfs.Default, func(op, _ string) error {
		if op == "sync" {
			return pause(delay)
		}
		return nil
	})
}

// startProxy returns an address at which the target is one round trip away.
func (s site) startProxy(t *testing.T, network, target string) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial(network, target)
			if err != nil { // the target has not started yet
				_ = near.Close()
				continue
			}
			go relay(far, near, s.roundTrip/2)
			go relay(near, far, s.roundTrip/2)
		}
	}()
	return listener.Addr().String()
}

// relay copies a stream with a delay, and then closes the destination. It keeps reading while earlier data is on its way.
func relay(to io.WriteCloser, from io.Reader, delay time.Duration) {
	type packet struct {
		data []byte
		due  time.Time
	}
	inFlight := make(chan packet, 1024) // if it is full, the sender waits
	go func() {
		defer close(inFlight)
		buffer := make([]byte, 64<<10)
		for {
			n, err := from.Read(buffer)
			if err != nil {
				return
			}
			inFlight <- packet{bytes.Clone(buffer[:n]), time.Now().Add(delay)}
		}
	}()
	defer to.Close()
	for p := range inFlight {
		err := pause(time.Until(p.due))
		if err == nil {
			_, err = to.Write(p.data)
		}
		if err != nil {
			_ = to.Close() // the opposite relay then closes the source
		}
	}
}

// TestSitesDelayWrites checks that no system escapes a delay. A write takes the client's round trip, that of a replica,
// and a sync. Only the lower bound is checked, which a busy machine cannot break.
func TestSitesDelayWrites(t *testing.T) {
	s := site{roundTrip: 20 * time.Millisecond, sync: 30 * time.Millisecond}
	t.Setenv(syncDelayEnv, s.sync.String())
	c, _ := s.startCluster(t, testservice.Consul(t, consulproc.Options{}).Addr(), quern.StoreReplicated, quern.PlacementLeader)
	for _, b := range []bank{s.startSQLBank(t), grainBank{c}} {
		for _, id := range Keys("deposit", 10) {
			began := time.Now()
			must(t, b.deposit(t.Context(), id, "ann", 1))
			if took, least := time.Since(began), 2*s.roundTrip+s.sync; took < least {
				t.Errorf("a write to a %T took %v, want at least %v", b, took, least)
			}
		}
	}
}
