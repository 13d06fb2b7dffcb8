//go:build long

package peers

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

// ErrNoEtcd means that etcd was not found on PATH or in .tools.
var ErrNoEtcd = errors.New("peers: no etcd on PATH or in .tools/etcd; `make etcd` fetches it")

// etcdStart is the timeout for starting a cluster.
const etcdStart = 30 * time.Second

// Etcd is a private etcd cluster on loopback, with one gRPC connection to its leader. The members
// use etcd's default settings, so a majority syncs its log before a write is acknowledged. The
// caller must call Close.
type Etcd struct {
	Version string
	folder  string
	members []*nodeproc.Process
	conn    *grpc.ClientConn
}

// StartEtcd starts a private cluster with the given number of members on free ports, with its files
// in a temporary directory. StartEtcd returns ErrNoEtcd if etcd is not installed.
func StartEtcd(ctx context.Context, members int) (*Etcd, error) {
	binary, err := nodeproc.Find("etcd", "etcd")
	if err != nil {
		return nil, ErrNoEtcd
	}
	out, err := exec.CommandContext(ctx, binary, "--version").Output()
	if err != nil {
		return nil, fmt.Errorf("peers: etcd --version: %w", err)
	}
	line, _, _ := strings.Cut(string(out), "\n")
	e := &Etcd{Version: strings.TrimPrefix(line, "etcd Version: ")}
	if e.folder, err = os.MkdirTemp("", "quern-etcd"); err != nil {
		return nil, err
	}
	if err := e.start(ctx, binary, members); err != nil {
		e.Close()
		return nil, err
	}
	return e, nil
}

func (e *Etcd) start(ctx context.Context, binary string, members int) error {
	at, err := freeport.Addrs(2 * members)
	if err != nil {
		return err
	}
	forClients, forPeers := at[:members], at[members:]
	cluster := make([]string, members)
	for i, addr := range forPeers {
		cluster[i] = fmt.Sprintf("m%d=http://%s", i, addr)
	}
	for i := range members {
		name, client, peer := fmt.Sprintf("m%d", i), "http://"+forClients[i], "http://"+forPeers[i]
		member, err := nodeproc.Start(binary, "--data-dir", filepath.Join(e.folder, name), "--name", name, "--log-level", "error", "--logger", "zap",
			"--listen-client-urls", client, "--advertise-client-urls", client,
			"--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
			"--initial-cluster", strings.Join(cluster, ","))
		if err != nil {
			return err
		}
		e.members = append(e.members, member)
	}
	ctx, cancel := context.WithTimeout(ctx, etcdStart)
	defer cancel()
	for i, addr := range forClients {
		leads, err := e.connect(ctx, addr)
		if err != nil {
			return fmt.Errorf("%w\n%s", err, e.members[i].Stderr())
		}
		if leads {
			return nil
		}
		_ = e.conn.Close() // no calls are in flight
	}
	return errors.New("peers: etcd: no member is the leader")
}

// connect connects to a member, waits until the cluster accepts writes, and reports whether that
// member is the leader. Calls to the leader are the fastest, because they need no forwarding.
func (e *Etcd) connect(ctx context.Context, addr string) (leads bool, err error) {
	if e.conn, err = grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials())); err != nil {
		return false, fmt.Errorf("peers: etcd: %w", err)
	}
	if _, err := e.lease(ctx); err != nil {
		return false, err
	}
	status, err := e.call(ctx, "/etcdserverpb.Maintenance/Status", []byte{})
	if err != nil {
		return false, err
	}
	header, leader, err := etcdField(status, 1, 4)
	if err != nil {
		return false, err
	}
	_, member, err := etcdField(header, 0, 2)
	return member == leader, err
}

// Put sets the value of a key.
func (e *Etcd) Put(ctx context.Context, key string, value []byte) error {
	_, err := e.call(ctx, "/etcdserverpb.KV/Put", appendMessage(appendText(nil, 1, key), 2, value))
	return err
}

// Close kills the members and removes their files.
func (e *Etcd) Close() {
	if e.conn != nil {
		_ = e.conn.Close() // no calls are in flight
	}
	for _, member := range e.members {
		member.Kill() // the member's data is not needed
	}
	_ = os.RemoveAll(e.folder) // a leftover temporary directory is harmless
}
