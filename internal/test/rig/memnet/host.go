package memnet

import (
	"context"
	"net"
	"net/netip"
	"syscall"
	"time"
)

// Host is one process on a machine. The methods of a Host may be called concurrently.
type Host struct {
	network *Network
	ip      string

	// The network's mutex guards these fields.
	pauses int
	ended  bool
}

// Host starts a process on the machine with this IP address.
func (n *Network) Host(ip string) *Host { return &Host{network: n, ip: ip} }

// Pause withholds everything that the process sends and receives until the returned function is
// called. The process's machine still accepts connections and keeps them alive.
func (h *Host) Pause() (resume func()) {
	h.network.change(func() { h.pauses++ })
	return func() { h.network.change(func() { h.pauses-- }) }
}

// Kill terminates the process. The process's listeners and connections are closed, and the process
// cannot open new ones. Peers still receive the data that the process has already written.
func (h *Host) Kill() {
	n := h.network
	n.change(func() {
		h.ended = true
		for _, l := range n.listeners {
			if l.host == h {
				l.close()
			}
		}
		for c := range n.conns {
			if c.host == h {
				c.close()
			}
		}
	})
}

// paused reports whether the process's traffic is withheld. The caller holds the network's
// mutex.
func (h *Host) paused() bool { return h.pauses > 0 && !h.ended }

// Dial connects to an address. Dial blocks while a link between the machines is cut, and fails
// with ECONNREFUSED if the address has no listener.
func (h *Host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(addr)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	n, out, back := h.network, link{h.ip, to.Addr().String()}, link{to.Addr().String(), h.ip}
	n.mu.Lock()
	handshake := time.NewTimer(n.transit(out) + n.transit(back))
	n.mu.Unlock()
	defer handshake.Stop()
	for changed := (chan struct{})(nil); ; {
		select {
		case <-handshake.C:
		case <-changed:
		case <-ctx.Done():
			return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: ctx.Err()}
		}
		n.mu.Lock()
		if !h.paused() && n.cuts[out]+n.cuts[back] == 0 {
			defer n.mu.Unlock()
			return h.connect(to)
		}
		changed = n.changed
		n.mu.Unlock()
	}
}

// connect creates both ends of a connection. The caller holds the network's mutex.
func (h *Host) connect(to netip.AddrPort) (net.Conn, error) {
	n := h.network
	l, opened := n.listeners[to.String()], link{h.ip, to.Addr().String()}
	if l == nil || h.ended || n.rejects[opened] > 0 || len(l.backlog) == cap(l.backlog) {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(to), Err: syscall.ECONNREFUSED}
	}
	n.lastPort++
	near := newConn(h, &net.TCPAddr{IP: net.ParseIP(h.ip), Port: 32768 + n.lastPort%28000})
	far := newConn(l.host, l.addr)
	near.peer = far
	far.peer = near
	near.opened = opened
	far.opened = opened
	n.conns[near], n.conns[far] = true, true
	l.backlog <- far
	return near, nil
}

// Listen listens on an address with a fixed port. Listen fails with EADDRINUSE if the address
// already has a listener.
func (h *Host) Listen(_ context.Context, addr string) (net.Listener, error) {
	at, err := netip.ParseAddrPort(addr)
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case err != nil:
	case h.ended:
		err = net.ErrClosed
	case n.listeners[addr] != nil:
		err = syscall.EADDRINUSE
	default:
		l := &listener{host: h, addr: net.TCPAddrFromAddrPort(at), backlog: make(chan *conn, 1024)}
		n.listeners[addr] = l
		return l, nil
	}
	return nil, &net.OpError{Op: "listen", Net: "tcp", Err: err}
}

type listener struct {
	host    *Host
	addr    *net.TCPAddr
	backlog chan *conn // closed with the listener
	closed  bool
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	if c, ok := <-l.backlog; ok {
		return c, nil
	}
	return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.addr, Err: net.ErrClosed}
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return l.addr }

// Close implements net.Listener.
func (l *listener) Close() error {
	l.host.network.change(l.close)
	return nil
}

// close closes the listener and the connections in its backlog. The caller holds the network's
// mutex.
func (l *listener) close() {
	if l.closed {
		return
	}
	l.closed = true
	delete(l.host.network.listeners, l.addr.String())
	close(l.backlog)
	for c := range l.backlog {
		c.close()
	}
}
