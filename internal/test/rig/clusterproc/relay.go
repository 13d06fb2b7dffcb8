package clusterproc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
)

// Dialer opens a connection to a service.
type Dialer func(ctx context.Context) (net.Conn, error)

// DialTo returns a Dialer for a fixed address.
func DialTo(network, addr string) Dialer {
	return func(ctx context.Context) (net.Conn, error) {
		var d net.Dialer
		return d.DialContext(ctx, network, addr)
	}
}

// A gate blocks traffic while it is shut. As in a network partition, neither end gets an error,
// and the blocked data is delivered once the gate opens.
type gate struct {
	mu   sync.Mutex
	open chan struct{} // guarded by mu; a receive from this channel blocks only while the gate is shut
}

func newGate() *gate {
	g := &gate{open: make(chan struct{})}
	close(g.open)
	return g
}

func (g *gate) passing() <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.open
}

// shut closes the gate and reports whether the gate was open.
func (g *gate) shut() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	select {
	case <-g.open:
		g.open = make(chan struct{})
		return true
	default:
		return false
	}
}

func (g *gate) unlock() {
	g.mu.Lock()
	defer g.mu.Unlock()
	select {
	case <-g.open:
	default:
		close(g.open)
	}
}

// A relay forwards connections to a service. Each connection passes through gates, which may
// depend on the side that opened the connection.
type relay struct {
	dial    Dialer
	through func(near net.Conn) []*gate
	lis     net.Listener
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// startRelay starts a relay that accepts connections until lis is closed.
func startRelay(lis net.Listener, dial Dialer, through func(net.Conn) []*gate) *relay {
	ctx, cancel := context.WithCancel(context.Background())
	r := &relay{dial: dial, through: through, lis: lis, ctx: ctx, cancel: cancel}
	r.running.Go(func() {
		for {
			near, err := lis.Accept()
			if err != nil {
				return
			}
			r.running.Go(func() { r.serve(near) })
		}
	})
	return r
}

func (r *relay) close() {
	r.cancel()
	_ = r.lis.Close() // unblocks Accept
	r.running.Wait()
}

// serve forwards one connection until it fails or both directions are closed.
func (r *relay) serve(near net.Conn) {
	defer near.Close()
	gates := r.through(near)
	if !r.pass(gates) {
		return
	}
	far, err := r.dial(r.ctx)
	if err != nil {
		return
	}
	defer far.Close()
	stop := context.AfterFunc(r.ctx, func() {
		_ = near.Close() // unblocks reads and writes
		_ = far.Close()
	})
	defer stop()
	var both sync.WaitGroup
	both.Go(func() { r.carry(near, far, gates) })
	both.Go(func() { r.carry(far, near, gates) })
	both.Wait()
}

// pass waits until all gates are open. The result is false if the relay is closed.
func (r *relay) pass(gates []*gate) bool {
	for _, g := range gates {
		select {
		case <-g.passing():
		case <-r.ctx.Done():
			return false
		}
	}
	return r.ctx.Err() == nil
}

// carry copies data in one direction. EOF closes only that direction, and any other error closes
// the whole connection.
func (r *relay) carry(from, to net.Conn, gates []*gate) {
	buffer := make([]byte, 32<<10)
	for {
		n, err := from.Read(buffer)
		if !r.pass(gates) {
			return
		}
		if n > 0 {
			if _, failed := to.Write(buffer[:n]); failed != nil {
				err = errors.Join(failed, err)
			}
		}
		if errors.Is(err, io.EOF) {
			if half, ok := to.(interface{ CloseWrite() error }); ok && half.CloseWrite() == nil {
				return
			}
		}
		if err != nil {
			_ = from.Close() // also stops the other direction
			_ = to.Close()
			return
		}
	}
}

// listen listens on a TCP address.
func listen(addr string) (net.Listener, error) {
	var c net.ListenConfig
	l, err := c.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, fmt.Errorf("clusterproc: %w", err)
	}
	return l, nil
}
