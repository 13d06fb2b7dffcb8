package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// ErrNoEtcd means that etcd was not found on PATH or in .tools.
var ErrNoEtcd = errors.New("peers: no etcd on PATH or in .tools/etcd; `make etcd` fetches it")

// etcdStart is the timeout for starting a server.
const etcdStart = 30 * time.Second

// Etcd is a private single-member etcd server on loopback. The server uses etcd's default
// settings, so it syncs its log before replying. The caller must call Close.
type Etcd struct {
	Version string
	folder  string
	server  *nodeproc.Process
	conn    *grpc.ClientConn
}

// StartEtcd starts a private server on free ports, with its files in a temporary directory.
// StartEtcd returns ErrNoEtcd if etcd is not installed.
func StartEtcd(ctx context.Context) (*Etcd, error) {
	binary, err := nodeproc.Find("etcd", "etcd")
	if err != nil {
		return nil, ErrNoEtcd
	}
	out, err := exec.CommandContext(ctx, binary, "--version").Output() //nolint:gosec // the program is trusted
	if err != nil {
		return nil, fmt.Errorf("peers: etcd --version: %w", err)
	}
	line, _, _ := strings.Cut(string(out), "\n")
	e := &Etcd{Version: strings.TrimPrefix(line, "etcd Version: ")}
	if e.folder, err = os.MkdirTemp("", "quern-etcd"); err != nil {
		return nil, err
	}
	if err := e.start(ctx, binary); err != nil {
		e.Close()
		return nil, err
	}
	return e, nil
}

func (e *Etcd) start(ctx context.Context, binary string) error {
	at, err := freeport.Addrs(2) // one for clients and one for peers
	if err != nil {
		return err
	}
	e.server, err = nodeproc.Start(binary, "--data-dir", e.folder, "--name", "peer", "--log-level", "error", "--logger", "zap",
		"--listen-client-urls", "http://"+at[0], "--advertise-client-urls", "http://"+at[0],
		"--listen-peer-urls", "http://"+at[1], "--initial-advertise-peer-urls", "http://"+at[1],
		"--initial-cluster", "peer=http://"+at[1])
	if err != nil {
		return err
	}
	if e.conn, err = grpc.NewClient(at[0], grpc.WithTransportCredentials(insecure.NewCredentials())); err != nil {
		return fmt.Errorf("peers: etcd: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, etcdStart)
	defer cancel()
	if _, err := e.lease(ctx); err != nil {
		return fmt.Errorf("%w\n%s", err, e.server.Stderr())
	}
	return nil
}

// Close kills the server and removes its files.
func (e *Etcd) Close() {
	if e.conn != nil {
		_ = e.conn.Close() // no calls are in flight
	}
	if e.server != nil {
		e.server.Kill() // the server's data is not needed
	}
	_ = os.RemoveAll(e.folder) // a leftover temporary directory is harmless
}
