// Package memnet is an in-memory TCP network for tests that run in a testing/synctest bubble.
//
// A [Network] connects machines, which are identified by their IP addresses. A [Host] is one
// process on a machine. Connections deliver bytes in order, after a latency. As with TCP, faults
// delay bytes or break connections, but never drop bytes from the middle of a stream.
//
// A write never blocks, because buffers are unbounded. Code that writes while it holds a mutex
// therefore cannot stop the bubble's clock.
package memnet

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"
)

// KeepAlive is how long a connection survives if the other machine does not acknowledge anything.
const KeepAlive = 3 * time.Second

// Network connects machines. The methods of a Network may be called concurrently.
type Network struct {
	// Tap, if it is set before the first connection, sees the data of each write. It must not use the network.
	Tap func(data []byte)

	latency time.Duration

	// mu guards the fields below and the fields of all hosts, listeners and connections. No
	// goroutine blocks while holding mu.
	mu        sync.Mutex
	random    *rand.Rand
	listeners map[string]*listener // by address
	conns     map[*conn]bool       // the open ends
	cuts      map[link]int         // the number of active calls to Cut
	rejects   map[link]int         // the number of active calls to Reject
	delays    map[link]time.Duration
	limits    map[link][]int // the sizes of the active calls to LoseLarge
	lastPort  int
	changed   chan struct{} // closed and replaced when a fault begins or ends
}

// A link is the direction from one machine to another.
type link struct{ from, to string }

// New returns a network whose one-way delay varies between latency/2 and latency. The seed
// determines the jitter.
func New(seed uint64, latency time.Duration) *Network {
	return &Network{
		latency: latency, random: rand.New(rand.NewPCG(seed, 0)), changed: make(chan struct{}),
		listeners: make(map[string]*listener), conns: make(map[*conn]bool), cuts: make(map[link]int), delays: make(map[link]time.Duration),
		rejects: make(map[link]int), limits: make(map[link][]int),
	}
}

// change runs f under the mutex and wakes all blocked reads and dials.
func (n *Network) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
	close(n.changed)
	n.changed = make(chan struct{})
	for c := range n.conns {
		c.signal()
	}
}

// Cut withholds everything that one machine sends to another until the returned function is
// called. New connections hang in both directions. If breaks is true, existing connections between
// the two machines break after [KeepAlive].
func (n *Network) Cut(from, to string, breaks bool) (heal func()) {
	l := link{from, to}
	n.change(func() { n.cuts[l]++ })
	timeout := time.AfterFunc(KeepAlive, func() {
		if breaks {
			n.Reset(from, to)
		}
	})
	return func() {
		timeout.Stop()
		n.change(func() { n.cuts[l]-- })
	}
}

// Reject breaks the connections that one machine has opened to another, and refuses new
// connections until the returned function is called, as a firewall does. Connections that the
// second machine opens work in both directions.
func (n *Network) Reject(from, to string) (heal func()) {
	l := link{from, to}
	n.change(func() {
		n.rejects[l]++
		for c := range n.conns {
			if c.opened == l {
				c.reset()
			}
		}
	})
	return func() { n.change(func() { n.rejects[l]-- }) }
}

// LoseLarge withholds each write of more than size bytes from one machine to another, as a wrong MTU does, until the
// returned function is called. The connection's later writes wait behind it, and the connection breaks after [KeepAlive].
func (n *Network) LoseLarge(from, to string, size int) (heal func()) {
	l := link{from, to}
	n.change(func() { n.limits[l] = append(n.limits[l], size) })
	return func() {
		n.change(func() {
			at := slices.Index(n.limits[l], size)
			n.limits[l] = slices.Delete(n.limits[l], at, at+1)
		})
	}
}

// loses reports whether a write is too large for a link. The caller holds mu.
func (n *Network) loses(l link, data []byte) bool {
	return len(n.limits[l]) > 0 && len(data) > slices.Min(n.limits[l])
}

// Delay adds d to the latency from one machine to another until the returned function is called.
func (n *Network) Delay(from, to string, d time.Duration) (heal func()) {
	l := link{from, to}
	n.change(func() { n.delays[l] += d })
	return func() { n.change(func() { n.delays[l] -= d }) }
}

// Reset breaks all connections between two machines. Bytes in flight are lost.
func (n *Network) Reset(a, b string) {
	n.change(func() {
		for c := range n.conns {
			if l := (link{c.host.ip, c.peer.host.ip}); l == (link{a, b}) || l == (link{b, a}) {
				c.reset()
			}
		}
	})
}

// transit returns the delay of the next write on a link. The caller holds mu.
func (n *Network) transit(l link) time.Duration {
	return n.latency/2 + time.Duration(n.random.Int64N(int64(n.latency/2)+1)) + n.delays[l]
}
