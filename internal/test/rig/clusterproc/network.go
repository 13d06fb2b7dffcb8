package clusterproc

import (
	"fmt"
	"strings"
	"time"
)

// Link is a set of the links that connect a node's side to the rest of the network.
type Link uint8

// The links lead to the other nodes, to Consul and to PostgreSQL.
const (
	Peers Link = 1 << iota
	Authority
	Store
	Everything = Peers | Authority | Store
)

// String lists the links.
func (l Link) String() string {
	var names []string
	for i, name := range []string{"peers", "authority", "store"} {
		if l&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, "+")
}

// Network connects the nodes to each other and to their services. The nodes' sides are numbered
// from 1, and side 0 is the calling process. The methods of a Network may be called concurrently.
type Network interface {
	// Kind describes how links are cut, for use in logs.
	Kind() string
	// Listen returns the address on which a side's node must listen. Clients on the same side can
	// reach that address even if all links are cut.
	Listen(side int) string
	// Advertise returns the address at which other sides reach a side's node.
	Advertise(side int) string
	// Offer makes a service reachable from a side, over the side's Authority or Store link. The
	// function dial connects to the service. Offer returns the address to use on that side.
	Offer(side int, over Link, dial Dialer) (addr string, err error)
	// Run calls f on a side's thread. Processes and sockets that f creates belong to that side.
	Run(side int, f func())
	// Cut blocks all traffic on the given links of a side, and Heal unblocks the traffic.
	Cut(side int, links Link) error
	Heal(side int, links Link) error
	// Close releases the network's resources in this process.
	Close()
}

// New returns a network of namespaces if this process was started by [Enter], and a network of
// proxies otherwise.
func New(sides int) (Network, error) {
	if Entered() {
		n, err := Namespaces(sides)
		if err != nil {
			return nil, fmt.Errorf("clusterproc: namespaces: %w", err)
		}
		return n, nil
	}
	return Loopback(sides)
}

// Router is a network that can lose or delay single packets. Its cuts spare the clients on side 0.
type Router interface {
	Network
	// SetFault applies a fault to all later packets. A nil fault repairs the network.
	SetFault(f Fault)
	// ProbeMTU makes TCP on the sides of the nodes try smaller packets when large ones are lost.
	ProbeMTU() error
}

// A Fault returns the delay of a packet, or [Lost]. It must not block.
type Fault func(Packet) time.Duration

// Lost is the delay of a packet that never arrives.
const Lost time.Duration = -1

// Packet describes an IP packet between two sides.
type Packet struct {
	From, To int
	// Link is 0 between a node and a client on side 0.
	Link Link
	// ToNode is true if the destination is the address on which a node listens.
	ToNode bool
	// Size is in bytes, and at most 1,500.
	Size int
}

// Touches reports whether the packet comes from the side or goes to it.
func (p Packet) Touches(side int) bool { return p.From == side || p.To == side }
