//go:build long

package cluster

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// A brittleNetwork opens connections that break after a random number of writes. The last write is lost, or arrives
// after the client has seen the failure and moved on. Its reply is always lost.
type brittleNetwork struct {
	lateWrites atomic.Int64
	lingering  atomic.Int64 // the broken connections that are still open

	mu     sync.Mutex // guards chance
	chance *rand.Rand
}

func (n *brittleNetwork) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	c := &brittleConn{Conn: conn, network: n, losesLast: n.chance.IntN(4) == 0, delay: anyScale(n.chance, time.Second)}
	c.writesLeft.Store(10 + n.chance.Int64N(100))
	return c, nil
}

// anyScale returns a duration below the limit. Each of the four orders of magnitude below it is about equally likely.
func anyScale(chance *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(chance.Int64N(int64(limit >> chance.IntN(13))))
}

var errBroken = errors.New("the test has broken the connection")

type brittleConn struct {
	net.Conn

	network    *brittleNetwork
	losesLast  bool
	delay      time.Duration // of the last write
	writesLeft atomic.Int64  // the connection is broken once this is not positive
}

func (c *brittleConn) isBroken() bool { return c.writesLeft.Load() <= 0 }

func (c *brittleConn) Write(p []byte) (int, error) {
	left := c.writesLeft.Add(-1)
	if left > 0 {
		return c.Conn.Write(p)
	}
	if left == 0 {
		_ = c.SetDeadline(time.Now()) // ends a pending Read, and fails only if that has ended
		last := bytes.Clone(p)
		c.network.lingering.Add(1)
		go c.linger(last)
	}
	return 0, errBroken
}

// linger delivers the last write, and gives the node time to act on it before it sees the end of the connection.
func (c *brittleConn) linger(last []byte) {
	defer c.network.lingering.Add(-1)
	defer c.Conn.Close()
	time.Sleep(c.delay)
	if c.losesLast || c.SetWriteDeadline(time.Now().Add(patience)) != nil {
		return
	}
	if _, err := c.Conn.Write(last); err == nil {
		c.network.lateWrites.Add(1)
		time.Sleep(100 * time.Millisecond)
	}
}

func (c *brittleConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.isBroken() {
		return 0, errBroken
	}
	return n, err
}

func (c *brittleConn) Close() error {
	if c.isBroken() {
		return nil // linger closes it
	}
	return c.Conn.Close()
}
