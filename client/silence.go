package client

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/connectivity"
)

// The keep-alive pings of gRPC take 13 s to notice a node that hangs. So a unary read that has no reply yet
// asks whether its node is alive, at the pace at which a stream does.

// whileWaiting calls do about once a second until stop is called, unless pings are turned off.
func (c *Client) whileWaiting(do func()) (stop func()) {
	if c.options.KeepAlive < 0 {
		return func() {}
	}
	var stopped atomic.Bool
	var check func()
	check = func() {
		if !stopped.Load() {
			do()
			time.AfterFunc(busySilence, check)
		}
	}
	first := time.AfterFunc(busySilence, check)
	return func() {
		stopped.Store(true)
		first.Stop()
	}
}

// checkNode closes the gRPC connection unless its node responds in time. The calls on that connection then
// fail, and the next one goes to the first address that responds. Any response will do, even from a proxy that does
// not know the method. checkNode does nothing during another check.
func (c *Client) checkNode() {
	if c.conn.GetState() != connectivity.Ready || c.checking.Swap(true) {
		return
	}
	defer c.checking.Store(false)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	late := time.AfterFunc(pongTimeout, func() {
		c.channels[0].dialer.closeConn()
		cancel()
	})
	defer late.Stop()
	if errors.Is(askReady(ctx, c.conn), errUnready) {
		c.doubt()
	}
}
