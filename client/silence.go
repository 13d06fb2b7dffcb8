package client

import (
	"context"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/connectivity"
	"google.golang.org/protobuf/types/known/emptypb"
)

// The keep-alive pings of gRPC take 13 s to notice a node that hangs. So a unary read that has no reply yet
// asks whether its node is alive, at the pace at which a stream does.

// healthCheck needs no rights. Any reply will do, even from a proxy that does not know the method.
const healthCheck = "/grpc.health.v1.Health/Check"

// watchSilence closes the gRPC connection if its node falls silent before stop is called. The calls on that
// connection then fail, and the next one goes to the first address that responds.
func (c *Client) watchSilence() (stop func()) {
	if c.options.KeepAlive < 0 {
		return func() {}
	}
	var stopped atomic.Bool
	var check func()
	check = func() {
		if !stopped.Load() {
			c.checkNode()
			time.AfterFunc(busySilence, check)
		}
	}
	first := time.AfterFunc(busySilence, check)
	return func() {
		stopped.Store(true)
		first.Stop()
	}
}

// checkNode closes the gRPC connection unless its node responds in time. It does nothing during another check.
func (c *Client) checkNode() {
	if c.conn.GetState() != connectivity.Ready || c.checking.Swap(true) {
		return
	}
	defer c.checking.Store(false)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	late := time.AfterFunc(pongTimeout, func() {
		c.dialers[0].closeConn()
		cancel()
	})
	defer late.Stop()
	_ = c.conn.Invoke(ctx, healthCheck, new(emptypb.Empty), new(emptypb.Empty))
}
