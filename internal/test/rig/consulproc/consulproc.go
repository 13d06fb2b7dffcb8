// Package consulproc runs a private Consul agent as a separate process, for tests and benchmarks
// that need to query, stop or restore a real one.
//
// The agent listens on free loopback ports, and is either a single server or a client of such a
// server. On platforms with a parent-death signal, the agent is killed when its parent process
// exits.
package consulproc

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

const (
	// Start makes at most this many tries. Start retries if another process takes one of the
	// chosen ports before the agent binds that port.
	tries = 3
	// stopTimeout is how long Stop waits before it kills the agent.
	stopTimeout = 10 * time.Second
	// keepLog limits how many bytes of the agent's output are kept.
	keepLog = 64 << 10
)

// Options configures an agent.
type Options struct {
	// Binary is the path of the consul binary.
	Binary string
	// Dir is the data directory. An agent that is restarted with the same Dir keeps its data. If
	// Dir is empty, the agent runs in memory and starts faster.
	Dir string
	// Join, if not nil, makes the agent a client of that server. Dir must then be set too.
	Join *Process
	// Config is optional additional configuration, in HCL or JSON.
	Config string
	// ACL denies every request that no token allows. Create tokens with [Process.Token].
	ACL bool
	// TLS enables an additional HTTPS interface at [Process.TLSAddr].
	TLS *TLS
}

// TLS names the files of an agent's HTTPS interface.
type TLS struct {
	CA, Cert, Key string
	// If Clients is true, clients must present a certificate signed by CA.
	Clients bool
}

// Process is a running agent. Its methods may be called concurrently.
type Process struct {
	*nodeproc.Life

	binary string
	args   []string
	name   string
	addr   string
	secure string // the HTTPS address, or empty without TLS
	gossip string // the address that other agents join
	acl    bool   // Options.ACL
	log    tail
	// The number of policy names that have been generated.
	policies atomic.Int64
}

// Find returns the path of the consul binary. Find searches PATH first, and then the directory
// into which make consul downloads the binary.
func Find() (string, error) {
	path, err := nodeproc.Find("consul", "consul")
	if err != nil {
		return "", fmt.Errorf("consul: %w; run make consul to download it", err)
	}
	return path, nil
}

var versionLine = regexp.MustCompile(`^Consul v((\d+)\.(\d+)\S*)`)

// Version returns the version of a consul binary, such as 1.8.7.
func Version(ctx context.Context, binary string) (text string, major, minor int, err error) {
	out, err := exec.CommandContext(ctx, binary, "version").Output()
	if err != nil {
		return "", 0, 0, fmt.Errorf("consulproc: %s version: %w", binary, err)
	}
	found := versionLine.FindSubmatch(out)
	if found == nil {
		return "", 0, 0, fmt.Errorf("consulproc: unexpected output from %s version: %q", binary, out)
	}
	major, _ = strconv.Atoi(string(found[2])) // the pattern matches only digits
	minor, _ = strconv.Atoi(string(found[3]))
	return string(found[1]), major, minor, nil
}

// Start starts an agent and waits until the agent knows a Consul leader. ctx limits only the
// startup, and the agent keeps running after ctx ends.
func Start(ctx context.Context, o Options) (*Process, error) {
	_, major, minor, err := Version(ctx, o.Binary)
	if err != nil {
		return nil, err
	}
	for try := 1; ; try++ {
		p, err := start(o, major > 1 || minor >= 14)
		if err != nil {
			return nil, err
		}
		if err = p.ready(ctx); err == nil {
			return p, nil
		}
		p.Kill()
		if try == tries || !strings.Contains(err.Error(), "address already in use") {
			return nil, err
		}
	}
}

// start starts the agent's process. tlsPort is true if this version of Consul has a port for gRPC
// over TLS, which must then be disabled.
func start(o Options, tlsPort bool) (*Process, error) {
	ports, err := freeport.Ports(4)
	if err != nil {
		return nil, err
	}
	name := "quern-test"
	if o.Join != nil {
		name += "-" + ports[0]
	}
	args := []string{
		"agent", "-bind=127.0.0.1", "-client=127.0.0.1", "-node=" + name, "-log-level=warn",
		"-http-port=" + ports[0], "-server-port=" + ports[1], "-serf-lan-port=" + ports[2],
		"-serf-wan-port=-1", "-dns-port=-1", "-grpc-port=-1",
		"-hcl=performance { raft_multiplier = 1 }", "-hcl=disable_update_check = true",
	}
	if tlsPort {
		args = append(args, "-grpc-tls-port=-1")
	}
	if o.ACL {
		args = append(args, fmt.Sprintf(`-hcl=acl { enabled = true default_policy = "deny" tokens { master = %q } }`, management))
	}
	secure := ""
	if o.TLS == nil {
		args = append(args, "-https-port=-1")
	} else {
		secure = "127.0.0.1:" + ports[3]
		args = append(args, "-https-port="+ports[3], fmt.Sprintf(
			"-hcl=ca_file = %q cert_file = %q key_file = %q verify_incoming_https = %t", o.TLS.CA, o.TLS.Cert, o.TLS.Key, o.TLS.Clients))
	}
	switch {
	case o.Join != nil:
		args = append(args, "-data-dir="+o.Dir, "-retry-join="+o.Join.gossip)
	case o.Dir == "":
		args = append(args, "-dev")
	default:
		args = append(args, "-server", "-bootstrap-expect=1", "-data-dir="+o.Dir)
	}
	if o.Config != "" {
		args = append(args, "-hcl="+o.Config)
	}
	p := &Process{binary: o.Binary, args: args, name: name, addr: "127.0.0.1:" + ports[0], secure: secure, gossip: "127.0.0.1:" + ports[2], acl: o.ACL}
	return p, p.run()
}

// Again restarts an agent that has exited, with the same ports and data. The method waits until
// the agent knows a Consul leader.
func (p *Process) Again(ctx context.Context) (*Process, error) {
	<-p.Exited()
	next := &Process{binary: p.binary, args: p.args, name: p.name, addr: p.addr, secure: p.secure, gossip: p.gossip, acl: p.acl}
	if err := next.run(); err != nil {
		return nil, err
	}
	if err := next.ready(ctx); err != nil {
		next.Kill()
		return nil, err
	}
	return next, nil
}

func (p *Process) run() (err error) {
	cmd := exec.Command(p.binary, p.args...)
	cmd.Stdout = &p.log
	cmd.Stderr = &p.log
	cmd.SysProcAttr = nodeproc.EndWithParent()
	p.Life, err = nodeproc.StartTied(cmd, p.Log)
	return err
}

// ready waits until the agent serves a consistent read. A read in any other consistency mode
// would not be enough, because a newly elected leader may return stale data until it has applied
// its log.
func (p *Process) ready(ctx context.Context) error {
	return p.Until(ctx, func() bool { return p.answers(ctx) })
}

func (p *Process) answers(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+p.addr+"/v1/kv/none?consistent", nil)
	if err != nil {
		return false
	}
	// Use a separate transport so that no idle connection is left open.
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Do(req)
	if err != nil {
		return false
	}
	_ = resp.Body.Close() // only the status matters
	// A ready agent reports that the key does not exist, or that the read is denied.
	if resp.StatusCode != http.StatusNotFound && resp.StatusCode != http.StatusForbidden {
		return false
	}
	// A new leader briefly rejects all tokens.
	return !p.acl || p.manage(ctx, http.MethodGet, "acl/policies", nil, nil) == nil
}

// Addr returns HOST:PORT of the HTTP interface.
func (p *Process) Addr() string { return p.addr }

// TLSAddr returns HOST:PORT of the HTTPS interface, or "" if there is none.
func (p *Process) TLSAddr() string { return p.secure }

// Name returns the name of the agent's node.
func (p *Process) Name() string { return p.name }

// Log returns the end of the agent's output.
func (p *Process) Log() string { return p.log.String() }

// Stop shuts the agent down and waits for it to exit.
func (p *Process) Stop() {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	_ = p.Signal(syscall.SIGCONT) // a frozen agent would not handle the interrupt
	_ = p.Signal(os.Interrupt)
	_, _ = p.Wait(ctx) // kills the agent after the timeout
}

// A tail keeps the last keepLog bytes that were written to it.
type tail struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (t *tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.buf.Len() > keepLog {
		t.buf.Next(t.buf.Len() - keepLog/2)
	}
	return t.buf.Write(b)
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.buf.String()
}
