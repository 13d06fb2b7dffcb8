package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/quern-io/quern/internal/wire"
)

const (
	// headStart is how long the client waits for one address before it also tries the next.
	headStart = 250 * time.Millisecond
	// answerTimeout bounds the wait for the response to the preface, the bytes that start the
	// framed protocol. A server that does not support the protocol usually rejects the preface or
	// disconnects immediately.
	answerTimeout = 3 * time.Second
)

// openFramed opens a stream on a dedicated TCP connection to the first address that responds. It
// fails with wire.ErrUnsupported if the server does not support the framed protocol.
func (c *Client) openFramed(ctx context.Context, addrs ...string) (wire.Stream, error) {
	conn, err := connectFirst(ctx, addrs, c.dialFramed)
	if err != nil {
		return nil, err
	}
	if err := c.options.checkPlaintext(conn); err != nil {
		return nil, err
	}
	if !speaksFrames(conn) {
		_ = conn.Close()
		return nil, fmt.Errorf("client: %w", wire.ErrUnsupported)
	}
	f, err := wire.Dial(ctx, conn, answerTimeout, wire.ConnConfig{MaxFrame: c.options.MaxMessageBytes})
	if refused := refusedCertificate(err); refused != nil {
		return nil, fmt.Errorf("client: %w", refused)
	}
	if err != nil {
		return nil, fmt.Errorf("client: %w", err)
	}
	return &framed{Conn: f, stop: context.AfterFunc(ctx, f.Close)}, nil
}

// framed is a stream that closes itself when the context passed to openFramed is done.
type framed struct {
	*wire.Conn

	stop func() bool
}

// Close implements wire.Stream.
func (f *framed) Close() {
	f.stop()
	f.Conn.Close()
}

// dialResult is the result of dialing an address.
type dialResult[C io.Closer] struct {
	conn C
	err  error
}

// connectFirst connects to the first address that responds.
func connectFirst[C io.Closer](ctx context.Context, addrs []string, dial func(ctx context.Context, addr string) (C, error)) (C, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	results := make(chan dialResult[C], len(addrs))
	next := time.NewTimer(0)
	defer next.Stop()
	var failed []error
	for started := 0; len(failed) < len(addrs); {
		select {
		case <-next.C:
			if started < len(addrs) {
				go func(addr string) {
					conn, err := dial(ctx, addr)
					results <- dialResult[C]{conn: conn, err: err}
				}(addrs[started])
				started++
				next.Reset(headStart)
			}
		case r := <-results:
			if r.err != nil {
				failed = append(failed, r.err)
				next.Reset(0)
				continue
			}
			cancel()
			for range started - len(failed) - 1 {
				if late := <-results; late.err == nil {
					_ = late.conn.Close()
				}
			}
			return r.conn, nil
		}
	}
	var none C
	return none, errors.Join(failed...)
}

func dialTCP(ctx context.Context, addr string) (net.Conn, error) {
	return tcpDialer.DialContext(ctx, "tcp", addr)
}

// tcpDialer enables TCP keep-alives, so that the kernel detects a node that has disappeared.
var tcpDialer = net.Dialer{KeepAliveConfig: net.KeepAliveConfig{
	Enable: true, Idle: time.Second, Interval: time.Second, Count: 2,
}}
