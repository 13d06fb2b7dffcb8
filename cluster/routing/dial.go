package routing

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/quern-io/quern/internal/observe/problem"
	"github.com/quern-io/quern/internal/security/certs"
	"github.com/quern-io/quern/internal/wire"
)

// tcp dials other nodes. A connection is closed if the other node stops responding, whether or not
// data is in flight.
var tcp = net.Dialer{Timeout: dialTimeout, Control: boundSilence, KeepAliveConfig: net.KeepAliveConfig{
	Enable: true, Idle: time.Second, Interval: time.Second, Count: 2,
}}

// errTLS is wrapped by the error of a connection that fails because of a certificate, or because
// the other node does not use TLS.
var errTLS = errors.New("routing: TLS connection failed")

// nodeDialer connects to other nodes.
type nodeDialer struct {
	network   func(ctx context.Context, addr string) (net.Conn, error) // nil for TCP
	tls       *tls.Config                                              // nil if TLS is off
	certs     *certs.Source                                            // the source of tls
	plaintext bool                                                     // fall back to plaintext if TLS fails
	log       *slog.Logger
	plain     sync.Map // addresses for which the dialer has fallen back to plaintext
}

func newDialer(cfg *Config) *nodeDialer {
	d := &nodeDialer{network: cfg.Connect, certs: cfg.TLS, plaintext: cfg.AllowPlaintext, log: cfg.Logger}
	if cfg.TLS != nil {
		d.tls = cfg.TLS.Client()
		d.tls.ServerName = cfg.NodeName
	}
	return d
}

func (d *nodeDialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	if d.network == nil {
		return tcp.DialContext(ctx, "tcp", addr)
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return d.network(ctx, addr)
}

// connect opens a connection and, if TLS is on, negotiates one of the given protocols.
func (d *nodeDialer) connect(ctx context.Context, addr string, protocols ...string) (net.Conn, error) {
	conn, err := d.dial(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("routing: %w", err)
	}
	if d.tls == nil {
		return conn, nil
	}
	greeting, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	secured, err := certs.Handshake(greeting, conn, d.tls, "", protocols...)
	if err == nil {
		d.certs.Track(secured)
		return secured, nil
	}
	if !d.plaintext {
		return nil, fmt.Errorf("%w: %w", errTLS, err)
	}
	return d.connectPlain(ctx, addr, err)
}

// connectPlain opens a plaintext connection. It logs the reason once per address.
func (d *nodeDialer) connectPlain(ctx context.Context, addr string, reason error) (net.Conn, error) {
	if _, known := d.plain.LoadOrStore(addr, nil); !known {
		d.log.WarnContext(ctx, "TLS connection to another node failed; falling back to plaintext",
			slog.String("addr", addr), slog.Any("err", reason),
			problem.PlaintextFallback.Until(plaintextTo(addr)))
	}
	conn, err := d.dial(ctx, addr)
	if err != nil {
		return nil, fmt.Errorf("routing: %w", err)
	}
	return conn, nil
}

// noteSecured records that a connection with TLS has succeeded.
func (d *nodeDialer) noteSecured(ctx context.Context, addr string) {
	if _, known := d.plain.LoadAndDelete(addr); known {
		d.log.InfoContext(ctx, "TLS connection to another node succeeded", slog.String("addr", addr), problem.Solved(plaintextTo(addr)))
	}
}

// plaintextTo names the problem of a fallback to plaintext.
func plaintextTo(addr string) string { return "plaintext to " + addr }

// stream is the default for Config.Dial.
func (d *nodeDialer) stream(ctx context.Context, addr string) (wire.Stream, error) {
	conn, err := d.connect(ctx, addr, wire.ALPN)
	if err != nil {
		return nil, err
	}
	f, err := begin(ctx, conn)
	if explained := certs.Explain(err); !errors.Is(explained, certs.ErrRefused) {
		if _, secured := conn.(*tls.Conn); secured && err == nil {
			d.noteSecured(ctx, addr)
		}
		return f, err
	} else if !d.plaintext {
		return nil, fmt.Errorf("%w: %w", errTLS, explained)
	} else if conn, err = d.connectPlain(ctx, addr, explained); err != nil {
		return nil, err
	}
	return begin(ctx, conn)
}

func begin(ctx context.Context, conn net.Conn) (wire.Stream, error) {
	f, err := wire.Dial(ctx, conn, dialTimeout, wire.ConnConfig{MaxFrame: peerFrame, WriteTimeout: peerWrite})
	if err != nil {
		return nil, fmt.Errorf("routing: %w", err)
	}
	return f, nil
}

// call opens a connection for gRPC. It falls back to plaintext only if the stream to the same node
// has already fallen back, because a stream learns of a rejected certificate sooner than gRPC
// does.
func (d *nodeDialer) call(ctx context.Context, addr string) (net.Conn, error) {
	return d.known(ctx, addr, "h2")
}

func (d *nodeDialer) known(ctx context.Context, addr, protocol string) (net.Conn, error) {
	if _, plain := d.plain.Load(addr); plain {
		return d.connectPlain(ctx, addr, errTLS)
	}
	return d.connect(ctx, addr, protocol)
}

// Connect opens a raw connection to a node, with the same TLS settings as streams and calls.
func (r *Router) Connect(ctx context.Context, addr string) (net.Conn, error) {
	return r.dialer.known(ctx, addr, wire.ALPN)
}

// Refuses reports whether an address refuses a new connection, as it does if no process listens on it.
func (r *Router) Refuses(ctx context.Context, addr string) bool {
	conn, err := r.dialer.dial(ctx, addr)
	if err == nil {
		_ = conn.Close()
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}
