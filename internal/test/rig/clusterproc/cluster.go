package clusterproc

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Config describes a cluster.
type Config struct {
	// Network must have a side for each node.
	Network Network
	// Nodes is the maximum number of nodes.
	Nodes int
	// Binary is the program to run. If Command is not nil, Binary is ignored, and Command is
	// called to create the command for each process.
	Binary  string
	Command func(side int, args []string) *exec.Cmd
	// Folder is the directory for the nodes' data directories and logs.
	Folder string
	// Name is the cluster's name. The name is empty if the nodes run without Consul.
	Name string
	// Consul dials Consul from this process. The Dialer is nil if the field Name is empty, or if
	// each side has its own agent at the address LocalConsul.
	Consul Dialer
	// LocalConsul is the address of the Consul agent on each node's own side.
	LocalConsul string
	// Postgres dials PostgreSQL from this process. The Dialer is nil if the nodes use another
	// store.
	Postgres Dialer
	// Replicated selects the replicated store, with a replica in each node's data directory. If
	// neither Replicated nor Postgres is set, the nodes use the memory store.
	Replicated bool
	// Database is both the PostgreSQL user and the database name.
	Database string
	// Args are additional arguments for every node.
	Args []string
}

// Cluster is a set of nodes that run as processes. Only one goroutine at a time may start, stop or
// wait for a given node.
type Cluster struct {
	config Config
	consul []string // Consul's address on each side, indexed by side-1
	store  []string // the --store value on each side, indexed by side-1
	nodes  []*Process
}

// NewCluster makes Consul and PostgreSQL reachable from all sides. No node is started yet.
func NewCluster(c Config) (*Cluster, error) {
	all := &Cluster{config: c, nodes: make([]*Process, c.Nodes)}
	for i := range c.Nodes {
		consul, store := c.LocalConsul, "memory"
		if c.Consul != nil {
			addr, err := c.Network.Offer(i+1, Authority, c.Consul)
			if err != nil {
				return nil, err
			}
			consul = addr
		}
		if c.Postgres != nil {
			addr, err := c.Network.Offer(i+1, Store, c.Postgres)
			if err != nil {
				return nil, err
			}
			store = fmt.Sprintf("postgres://%s@%s/%[1]s?sslmode=disable", c.Database, addr)
		}
		if c.Replicated {
			store = "replicated"
		}
		all.consul, all.store = append(all.consul, consul), append(all.store, store)
	}
	return all, nil
}

// Name returns the name of the node with the given number. Numbers start at 1.
func Name(node int) string { return "n" + strconv.Itoa(node) }

// Number is the inverse of [Name]. Number returns 0 if the argument is not a node's name.
func Number(name string) int {
	if len(name) < 2 || name[0] != 'n' {
		return 0
	}
	n, err := strconv.Atoi(name[1:])
	if err != nil || n < 1 {
		return 0
	}
	return n
}

// Args returns a node's command-line arguments. Config.Args come last, so they override the other
// arguments.
func (c *Cluster) Args(node int) []string {
	n := c.config.Network
	listen := n.Listen(node)
	host, _, _ := net.SplitHostPort(listen) // the network's addresses are well-formed
	args := []string{
		"serve", "--data", c.data(node), "--node", Name(node), "--listen", listen,
		"--http", net.JoinHostPort(host, "0"), "--advertise", n.Advertise(node), "--store", c.store[node-1],
	}
	if c.config.Name != "" {
		args = append(args, "--cluster", c.config.Name, "--consul", c.consul[node-1])
	}
	return append(args, c.config.Args...)
}

func (c *Cluster) data(node int) string { return filepath.Join(c.config.Folder, Name(node)) }

// Lose removes the data directory of a stopped node.
func (c *Cluster) Lose(node int) error {
	if err := os.RemoveAll(c.data(node)); err != nil {
		return fmt.Errorf("clusterproc: %w", err)
	}
	return nil
}

// LogFile returns the path of a node's log, to which every run of the node appends.
func (c *Cluster) LogFile(node int) string {
	return filepath.Join(c.config.Folder, Name(node)+".log")
}

// Start starts a node without waiting for it to become ready.
func (c *Cluster) Start(node int) error {
	p, err := c.Run(node, c.Args(node)...)
	if err != nil {
		return err
	}
	c.nodes[node-1] = p
	return nil
}

// Run starts the program on a side with the given arguments.
func (c *Cluster) Run(side int, args ...string) (*Process, error) {
	cmd := exec.Command(c.config.Binary, args...)
	cmd.Env = Environ()
	if c.config.Command != nil {
		cmd = c.config.Command(side, args)
	}
	if _, local := c.config.Network.(*loopback); !local {
		// Nothing but the test can reach its namespaces. The command's own variables come later, and so take precedence.
		cmd.Env = append([]string{"QUERN_INSECURE=true"}, cmd.Environ()...)
	}
	return Start(c.config.Network, side, cmd, c.LogFile(side))
}

// Environ returns this process's environment without GOGC and the QUERN_ variables, which are meant for the
// tests and not for the nodes. GOGC would keep a node from tuning its garbage collector.
func Environ() []string {
	return slices.DeleteFunc(os.Environ(), func(kv string) bool {
		return strings.HasPrefix(kv, "QUERN_") || strings.HasPrefix(kv, "GOGC=")
	})
}

// Node returns the process of a node that was started.
func (c *Cluster) Node(node int) *Process { return c.nodes[node-1] }

// Ready waits until a node accepts calls.
func (c *Cluster) Ready(ctx context.Context, node int) error {
	p := c.nodes[node-1]
	err := p.Until(ctx, func() bool {
		text, err := os.ReadFile(filepath.Join(c.data(node), "node.json"))
		var file struct {
			PID int `json:"pid"`
		}
		return err == nil && json.Unmarshal(text, &file) == nil && file.PID == p.PID()
	})
	if err != nil {
		return fmt.Errorf("clusterproc: node %d is not ready: %w", node, err)
	}
	return nil
}

// Kill kills all nodes.
func (c *Cluster) Kill() {
	for _, p := range c.nodes {
		if p != nil {
			p.Kill()
		}
	}
}
