package faultstream

import (
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/quern-io/quern/internal/wire"
)

// conn is one stream of the network.
type conn struct {
	net      *Network
	name     string
	plan     *plan
	up, down *pipe
	near     context.Context
	far      context.Context
	leave    context.CancelFunc
	gone     context.CancelFunc

	mu      sync.Mutex // guards the fields below
	rand    *rand.Rand
	carried [2]int // the number of frames sent down (to the client) and up (to the server)
	log     *record
}

func newConn(n *Network, ctx context.Context, name string, p *plan, r *rand.Rand) *conn { //nolint:revive // n comes first, like a receiver
	c := &conn{net: n, name: name, plan: p, up: newPipe(p.room), down: newPipe(p.room), rand: r, log: newRecord()}
	c.near, c.leave = context.WithCancel(ctx)
	c.far, c.gone = context.WithCancel(context.Background())
	return c
}

// clientEnd and serverEnd are the two ends of a conn.
type (
	clientEnd struct{ *conn }
	serverEnd struct{ *conn }
)

var _, _ wire.Stream = clientEnd{}, serverEnd{}

func (c clientEnd) Context() context.Context { return c.near }
func (c serverEnd) Context() context.Context { return c.far }

// Send implements wire.Stream.
func (c clientEnd) Send(b []byte) error {
	mine := seize(b)
	return c.up.send(mine, c.carry(true, mine))
}

// Send implements wire.Stream.
func (c serverEnd) Send(b []byte) error {
	mine := seize(b)
	return c.down.send(mine, c.carry(false, mine))
}

// seize copies a frame and overwrites the original. Send takes ownership of its buffer, so
// overwriting the buffer exposes any sender that wrongly keeps using the buffer.
func seize(b []byte) []byte {
	mine := append(make([]byte, 0, len(b)), b...)
	for i := range b {
		b[i] = 0xff
	}
	return mine
}

func (c clientEnd) Recv() ([]byte, error) { return c.down.recv() }
func (c serverEnd) Recv() ([]byte, error) { return c.up.recv() }

// Close implements wire.Stream. The server may notice the close only later.
func (c clientEnd) Close() {
	if c.near.Err() != nil {
		return
	}
	if c.plan.tail > 0 {
		c.cutLate(c.plan.tail)
		return
	}
	c.cut()
}

// Close implements wire.Stream.
func (c serverEnd) Close() { c.cut() }

// cut makes both ends fail immediately.
func (c *conn) cut() {
	c.log.broke()
	c.leave()
	c.gone()
	c.up.cut()
	c.down.cut()
}

// cutLate makes the client's end fail. The server still receives the frames in flight.
func (c *conn) cutLate(tail time.Duration) {
	c.log.broke()
	c.leave()
	c.down.leave()
	c.up.release(tail)
}

// carry counts a frame, injects the faults that are due at that frame, and returns the frame's
// delay.
func (c *conn) carry(up bool, b []byte) time.Duration {
	if up {
		c.log.sent(b)
	} else {
		c.net.opened(c.log.answered(b))
	}
	c.mu.Lock()
	direction := 0
	if up {
		direction = 1
	}
	c.carried[direction]++
	n, delay := c.carried[direction], upTo(c.rand, c.net.faults.Delay)
	c.mu.Unlock()
	if c.net.calm.Load() {
		return 0
	}
	for _, s := range c.plan.faults {
		if s.up == up && s.after == n {
			c.act(s)
		}
	}
	return delay
}

// act injects one fault.
func (c *conn) act(s fault) {
	c.net.note("%s: %s", c.name, s)
	towards := c.down
	if s.up {
		towards = c.up
	}
	switch s.act {
	case actCut:
		c.cut()
	case actLate:
		c.cutLate(s.lasts)
	case actMute:
		towards.silence()
	case actHalfClose:
		c.up.end(io.EOF)
	case actStall:
		towards.stall(s.lasts)
	case actReplay:
		c.net.replayLater(c, s.lasts)
	}
}

// serve runs the server's handler on the stream, and closes the stream when the handler returns.
func (c *conn) serve(serve func(wire.Stream) error) {
	err := serve(serverEnd{c})
	if err == nil {
		err = io.EOF
	}
	c.gone()
	c.up.cut()
	c.down.end(err)
}
