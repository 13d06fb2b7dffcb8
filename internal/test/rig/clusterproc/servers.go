package clusterproc

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// ServerAddr is the address of the Consul server on each side.
const ServerAddr = "127.0.0.1:8500"

// Servers is a Consul cluster with one server on each side. The servers communicate over the Peers
// links. All servers listen on the same ports, so they need a network of namespaces.
type Servers struct {
	network   Network
	start     func(side int) (*Process, error)
	processes []*Process
}

// StartServers starts a server on each side and waits until the servers have a leader. config is
// additional configuration in HCL.
func StartServers(ctx context.Context, network Network, sides int, folder, config string) (*Servers, error) {
	binary, err := consulproc.Find()
	if err != nil {
		return nil, err
	}
	all := &Servers{network: network}
	all.start = func(side int) (*Process, error) {
		args := []string{
			"agent", "-server", fmt.Sprintf("-bootstrap-expect=%d", sides), fmt.Sprintf("-node=s%d", side),
			"-data-dir=" + filepath.Join(folder, fmt.Sprintf("s%d", side)), "-bind=" + all.host(side), "-client=127.0.0.1",
			"-serf-wan-port=-1", "-dns-port=-1", "-grpc-port=-1", "-log-level=info", "-hcl=disable_update_check = true", "-hcl=" + config,
		}
		for other := 1; other <= sides; other++ {
			args = append(args, "-retry-join="+all.host(other))
		}
		cmd := exec.Command(binary, args...)
		return Start(network, side, cmd, filepath.Join(folder, fmt.Sprintf("s%d.log", side)))
	}
	for side := 1; side <= sides; side++ {
		p, err := all.start(side)
		if err != nil {
			all.Kill()
			return nil, err
		}
		all.processes = append(all.processes, p)
	}
	for side := 1; side <= sides; side++ {
		if err := poll.Until(ctx, func() bool { return all.Accepts(ctx, side) }); err != nil {
			all.Kill()
			return nil, fmt.Errorf("clusterproc: the Consul servers have no leader: %w\n%s", err, all.processes[side-1].lastWords())
		}
	}
	return all, nil
}

func (s *Servers) host(side int) string {
	host, _, _ := net.SplitHostPort(s.network.Listen(side)) // the network's addresses are well-formed
	return host
}

// dial returns a function that connects to a side's server.
func (s *Servers) dial(side int) func(context.Context, string, string) (net.Conn, error) {
	return func(ctx context.Context, _, _ string) (conn net.Conn, err error) {
		s.network.Run(side, func() { conn, err = DialTo("tcp", ServerAddr)(ctx) })
		return conn, err
	}
}

// Accepts reports whether a side's server accepts writes.
func (s *Servers) Accepts(ctx context.Context, side int) bool {
	_, err := askConsul(ctx, s.dial(side), ServerAddr, "PUT", "kv/clusterproc", nil)
	return err == nil
}

// Leader asks a side's server for the Consul leader, and returns the leader's side, or 0 if there
// is no leader.
func (s *Servers) Leader(ctx context.Context, side int) int {
	out, err := askConsul(ctx, s.dial(side), ServerAddr, "GET", "status/leader", nil)
	if err != nil {
		return 0
	}
	for other := range s.processes {
		if strings.Contains(string(out), `"`+s.host(other+1)+":") {
			return other + 1
		}
	}
	return 0
}

// LogFile returns the path of the log of a side's server.
func (s *Servers) LogFile(side int) string { return s.processes[side-1].LogFile() }

// Restart kills a side's server and immediately starts it again.
func (s *Servers) Restart(side int) error {
	s.processes[side-1].Kill()
	p, err := s.start(side)
	if err == nil {
		s.processes[side-1] = p
	}
	return err
}

// Kill kills all servers.
func (s *Servers) Kill() {
	for _, p := range s.processes {
		p.Kill()
	}
}
