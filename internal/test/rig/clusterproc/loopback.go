package clusterproc

import (
	"fmt"
	"net"
	"slices"
	"sync"

	"github.com/quern-io/quern/internal/test/rig/freeport"
)

// loopback is a Network of proxies on the loopback interface.
type loopback struct {
	mu     sync.Mutex
	sides  []*proxied // indexed by side-1
	relays []*relay   // guarded by mu
}

// proxied is one side of a loopback network.
type proxied struct {
	gates map[Link]*gate

	own       string // the address on which the side's node listens
	advertise string

	mu   sync.Mutex
	pids []int // guarded by mu; the processes started on this side
}

// opened reports whether a process on this side opened conn.
func (s *proxied) opened(conn net.Conn) bool {
	s.mu.Lock()
	pids := slices.Clone(s.pids)
	s.mu.Unlock()
	return ownsSocket(pids, conn)
}

// Loopback returns a network of proxies. A connection between two nodes passes through the gates
// of both sides. The proxy identifies the dialing side by the process that owns the socket.
func Loopback(sides int) (Network, error) {
	addrs, err := freeport.Addrs(sides)
	if err != nil {
		return nil, err
	}
	n := &loopback{}
	for _, addr := range addrs {
		n.sides = append(n.sides, &proxied{own: addr, gates: map[Link]*gate{Peers: newGate(), Authority: newGate(), Store: newGate()}})
	}
	for i, s := range n.sides {
		lis, err := listen("127.0.0.1:0")
		if err != nil {
			n.Close()
			return nil, err
		}
		s.advertise = lis.Addr().String()
		n.relays = append(n.relays, startRelay(lis, DialTo("tcp", s.own), func(conn net.Conn) []*gate { return n.between(conn, i+1) }))
	}
	return n, nil
}

func (*loopback) Kind() string { return "proxies" }

func (n *loopback) Listen(side int) string { return n.sides[side-1].own }

func (n *loopback) Advertise(side int) string { return n.sides[side-1].advertise }

// between returns the gates between the side that opened conn and the given destination side.
func (n *loopback) between(conn net.Conn, to int) []*gate {
	gates := []*gate{n.sides[to-1].gates[Peers]}
	for i, s := range n.sides {
		if i+1 == to || !s.opened(conn) {
			continue
		}
		gates = append(gates, s.gates[Peers])
	}
	return gates
}

func (n *loopback) Offer(side int, over Link, dial Dialer) (string, error) {
	lis, err := listen("127.0.0.1:0")
	if err != nil {
		return "", err
	}
	gates := []*gate{n.sides[side-1].gates[over]}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.relays = append(n.relays, startRelay(lis, dial, func(net.Conn) []*gate { return gates }))
	return lis.Addr().String(), nil
}

// Run just calls f. On this network, loopback.started assigns each process to its side.
func (*loopback) Run(_ int, f func()) { f() }

func (n *loopback) started(side, pid int) {
	if side == 0 {
		return
	}
	s := n.sides[side-1]
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pids = append(s.pids, pid)
}

func (n *loopback) Cut(side int, links Link) error {
	for l, g := range n.sides[side-1].gates {
		if links&l != 0 && !g.shut() {
			return fmt.Errorf("clusterproc: side %d is already cut off from %v", side, l)
		}
	}
	return nil
}

func (n *loopback) Heal(side int, links Link) error {
	for l, g := range n.sides[side-1].gates {
		if links&l != 0 {
			g.unlock()
		}
	}
	return nil
}

func (n *loopback) Close() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, r := range n.relays {
		r.close()
	}
	n.relays = nil
}
