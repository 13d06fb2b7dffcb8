package replicated

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func logger() *slog.Logger {
	if os.Getenv("QUERN_TEST_LOG") == "" {
		return nil
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug}))
}

// A network connects the replicas of a group with pipes, or over the loopback interface.
type network struct {
	tcp     bool
	mu      sync.Mutex
	members map[uint64]*Store
	away    map[uint64]bool
	stalled map[uint64]bool // replicas that read nothing
	severed map[link]bool
	conns   map[net.Conn]link
	serving sync.WaitGroup
}

// A link is the direction in which a connection was opened, and in which its messages travel.
type link struct{ from, to uint64 }

func newNetwork() *network {
	return &network{
		members: map[uint64]*Store{}, away: map[uint64]bool{}, stalled: map[uint64]bool{}, severed: map[link]bool{}, conns: map[net.Conn]link{},
	}
}

// open starts a replica on a disk.
func (n *network) open(tb testing.TB, d disk, o Options) *Store {
	tb.Helper()
	o.Dial = n.dialer(d.Identity().member)
	s, err := open(d, o)
	if err != nil {
		tb.Fatal(err)
	}
	n.add(s)
	return s
}

func (n *network) dialer(from uint64) func(context.Context, uint64) (net.Conn, error) {
	return func(_ context.Context, to uint64) (net.Conn, error) { return n.dial(from, to) }
}

func (n *network) add(s *Store) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.members[s.Member()] = s
}

func (n *network) dial(from, to uint64) (net.Conn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	s := n.members[to]
	if s == nil || n.away[from] || n.away[to] || n.severed[link{from, to}] {
		return nil, errors.New("unreachable")
	}
	near, far, err := n.pair()
	if err != nil {
		return nil, err
	}
	n.conns[near] = link{from, to}
	n.serving.Go(func() {
		_ = s.Serve(slowConn{far, n, to})
		n.mu.Lock()
		defer n.mu.Unlock()
		delete(n.conns, near)
	})
	return near, nil
}

// pair returns both ends of a connection.
func (n *network) pair() (near, far net.Conn, err error) {
	if !n.tcp {
		near, far = net.Pipe()
		return near, far, nil
	}
	l, err := (&net.ListenConfig{}).Listen(context.Background(), "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, nil, err
	}
	defer l.Close()
	if near, err = (&net.Dialer{}).DialContext(context.Background(), "tcp", l.Addr().String()); err != nil {
		return nil, nil, err
	}
	far, err = l.Accept()
	return near, far, err
}

// slowConn reads nothing while its replica is stalled.
type slowConn struct {
	net.Conn
	network *network
	member  uint64
}

func (c slowConn) Read(b []byte) (int, error) {
	for c.network.isStalled(c.member) {
		time.Sleep(50 * time.Millisecond)
	}
	return c.Conn.Read(b)
}

func (n *network) isStalled(member uint64) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.stalled[member]
}

func (n *network) stall(member uint64, stalled bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stalled[member] = stalled
}

// cut disconnects a replica from the network, or reconnects the replica.
func (n *network) cut(member uint64, away bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.away[member] = away
	for conn, l := range n.conns {
		if l.from == member || away {
			_ = conn.Close()
		}
	}
}

// sever blocks or unblocks all messages in one direction between two replicas.
func (n *network) sever(from, to uint64, severed bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.severed[link{from, to}] = severed
	for conn, l := range n.conns {
		if n.severed[l] {
			_ = conn.Close()
		}
	}
}

// members is a whole group in one process. Its methods are those of the replica in its Store
// field.
type members struct {
	*Store
	all     []*Store
	network *network
}

func (m members) Close(ctx context.Context) error {
	var err error
	for _, s := range m.all {
		err = errors.Join(err, s.Close(ctx))
	}
	m.network.serving.Wait()
	return err
}

// newDisks returns the disks of n founders.
func newDisks(n int, shards uint32) []*memDisk {
	disks := make([]*memDisk, n)
	voters := []uint64{1, 2, 3, 4, 5}[:n:n]
	for i := range disks {
		disks[i] = newMemDisk(identity{[16]byte{1}, voters[i], shards}, voters...)
	}
	return disks
}
