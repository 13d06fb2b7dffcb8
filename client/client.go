package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/wire"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

const (
	// minKeepAlive is the shortest keep-alive interval that grpc-go accepts.
	minKeepAlive = 10 * time.Second
	pingTimeout  = 3 * time.Second
	dialTimeout  = 5 * time.Second
	minBackoff   = 20 * time.Millisecond
	maxBackoff   = time.Second
)

// serviceConfig makes gRPC try the addresses in order and never retry a call.
const serviceConfig = `{"loadBalancingConfig":[{"pick_first":{}}]}`

// ErrUnreachable is wrapped by the error of a call that was not sent because no node could be
// reached. The call changed nothing and can be retried.
var ErrUnreachable = errors.New("client: no node can be reached")

var errNoNode = errors.New("no Quern node responded; is this the gRPC port?")

// Client is a connection to a Quern node or cluster. Create one with [Dial] and release it with
// [Client.Close]. Its methods are safe for concurrent use, so a program needs only one client per
// cluster.
type Client struct {
	options Options
	tokens  *tokens
	conns   []*grpc.ClientConn
	conn    *grpc.ClientConn // conns[0]
	dialers []*dialer        // one for each of conns
	cluster quernv1.ClusterServiceClient
	addrs   string   // the addresses, for error messages
	targets []string // the addresses to dial
	dials   dialErrors
	// engine is nil if Options.Unary is set.
	engine   *engine
	cancel   context.CancelFunc
	upkeep   sync.WaitGroup
	closing  sync.Once
	closed   atomic.Bool
	checking atomic.Bool // set during checkNode
	closeErr error
}

var (
	_ handles.Batcher = (*Client)(nil)
	_ handles.Watcher = (*Client)(nil)
)

// Dial connects to a node and returns once the connection is established. target is the HOST:PORT
// of the node's gRPC listener, or a comma-separated list of such addresses in one cluster. The
// client uses the first address that responds, and fails over to another address if it loses the
// connection to that node. Unless [Options.Unary] is set, it never uses a node of another cluster.
//
// Dial retries until ctx is done. The error that Dial then returns names the addresses and wraps
// both ctx's error and [ErrUnreachable].
func Dial(ctx context.Context, target string) (*Client, error) {
	return DialWith(ctx, target, Options{})
}

// DialWith is like [Dial], but takes options.
func DialWith(ctx context.Context, target string, o Options) (*Client, error) {
	addrs, err := parseTarget(target)
	if err != nil {
		return nil, err
	}
	all := &tokens{ask: o.Token}
	if _, err := all.get(); err != nil {
		return nil, err
	}
	c := &Client{options: o.withDefaults(), tokens: all, addrs: strings.Join(addrs, ", "), targets: addrs, cancel: func() {}}
	for range c.options.Connections {
		d := &dialer{options: &c.options, errors: &c.dials, conns: make(map[string]net.Conn)}
		c.dialers = append(c.dialers, d)
		conn, err := grpc.NewClient("quern:///"+addrs[0], c.dialOptions(addrs, d)...)
		if err != nil {
			return nil, errors.Join(fmt.Errorf("client: dial %s: %w", c.addrs, err), c.closeConns())
		}
		c.conns = append(c.conns, conn)
	}
	c.conn = c.conns[0]
	c.cluster = quernv1.NewClusterServiceClient(c.conn)
	if err := c.start(ctx); err != nil {
		return nil, errors.Join(err, c.closeConns())
	}
	return c, nil
}

// Over returns a client that creates its streams by calling the given function. The client does not
// support Status and Where.
//
// Deprecated: only the engine needs it. Use [Options.Dial] for a connection of your own.
func Over(ctx context.Context, open func(context.Context) (wire.Stream, error), o Options) (*Client, error) {
	c := &Client{options: o.withDefaults(), tokens: &tokens{ask: o.Token}, addrs: "its streams", cancel: func() {}}
	if err := c.stream(ctx, func(int) opener { return open }); err != nil {
		return nil, err
	}
	return c, nil
}

// start connects to a node and opens the first stream.
func (c *Client) start(ctx context.Context) error {
	if c.options.Unary || c.options.GRPC {
		if err := c.connect(ctx, c.options.FailFast); err != nil || c.options.Unary {
			return err
		}
	}
	return c.stream(ctx, c.opener)
}

// stream opens the first stream, and starts the goroutines that keep all streams open.
func (c *Client) stream(ctx context.Context, open func(index int) opener) error {
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	// The streams outlive ctx, but canceling ctx before the first stream is open aborts the
	// attempt to open it.
	stop := context.AfterFunc(ctx, cancel)
	first := open(0).dial(life)
	for pause := minBackoff; c.again(first.err) && wake.After(pause, life.Done()); pause = min(2*pause, maxBackoff) {
		d := open(0).dial(life)
		if d.err != nil && life.Err() != nil {
			break // the previous try's error is more informative
		}
		first = d
	}
	if !stop() {
		first.err = errors.Join(first.err, context.Cause(ctx))
	}
	if first.err != nil {
		cancel()
		return fmt.Errorf("%w: %s: %w", ErrUnreachable, c.addrs, first.err)
	}
	c.cancel = cancel
	c.engine = newEngine(c.options)
	c.engine.tokens = c.tokens
	c.engine.shards, c.engine.cluster = first.hello.GetShards(), first.hello.GetClusterId()
	c.engine.sessions = make([]*session, c.engine.shards)
	c.engine.owners.last = make([]*handles.Origin, c.engine.shards)
	c.engine.streams, c.engine.ownStreams = make([]*stream, c.options.Connections), c.options.Connections
	c.register()
	if c.cluster != nil && !c.options.GRPC && !c.options.OneNode {
		c.upkeep.Go(func() { c.followRoutes(life) })
	}
	for index := range c.options.Connections {
		c.upkeep.Go(func() {
			d := first
			if index > 0 {
				d = c.engine.redial(life, open(index))
			}
			c.engine.maintain(life, index, open(index), d)
		})
	}
	return nil
}

// The method again reports whether to retry opening the first stream after err.
func (c *Client) again(err error) bool {
	return err != nil && !c.options.FailFast && !errors.Is(err, errHello) && !errors.Is(err, failure.Unauthenticated) && status.Code(err) != codes.Unimplemented
}

// parseTarget splits a target into its addresses.
func parseTarget(target string) ([]string, error) {
	var addrs []string
	for a := range strings.SplitSeq(target, ",") {
		a = strings.TrimSpace(a)
		if _, port, err := net.SplitHostPort(a); err != nil || port == "" {
			return nil, fmt.Errorf("client: %q in target %q is not HOST:PORT", a, target)
		}
		addrs = append(addrs, a)
	}
	return addrs, nil
}

func (c *Client) dialOptions(addrs []string, d *dialer) []grpc.DialOption {
	o := c.options
	nodes := manual.NewBuilderWithScheme("quern")
	var state resolver.State
	for _, a := range addrs {
		one := resolver.Address{Addr: a}
		if o.TLS != nil {
			one.ServerName = a // for the TLS handshake
		}
		state.Endpoints = append(state.Endpoints, resolver.Endpoint{Addresses: []resolver.Address{one}})
	}
	nodes.InitialState(state)
	options := []grpc.DialOption{
		grpc.WithResolvers(nodes),
		grpc.WithTransportCredentials(c.credentials()),
		grpc.WithContextDialer(d.dial),
		grpc.WithNoProxy(),
		grpc.WithDefaultServiceConfig(serviceConfig),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(o.MaxMessageBytes)), // a call could not raise a limit in the service config
		grpc.WithDisableServiceConfig(),
		grpc.WithDisableRetry(),
		grpc.WithIdleTimeout(0),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: minBackoff, Multiplier: 1.6, Jitter: 0.2, MaxDelay: maxBackoff},
			MinConnectTimeout: dialTimeout,
		}),
	}
	if o.Token != nil {
		options = append(options, grpc.WithPerRPCCredentials(callToken{c.tokens}))
	}
	if o.KeepAlive >= 0 {
		options = append(options, grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: max(o.KeepAlive, minKeepAlive), Timeout: pingTimeout, PermitWithoutStream: true,
		}))
	}
	return options
}

// connect waits until the gRPC connection is ready.
func (c *Client) connect(ctx context.Context, failFast bool) error {
	for {
		state := c.conn.GetState()
		switch state {
		case connectivity.Ready:
			return nil
		case connectivity.Idle:
			c.conn.Connect()
		case connectivity.TransientFailure:
			if failFast || errors.Is(c.dials.last(), failure.Unauthenticated) {
				return c.unreachable()
			}
		default:
		}
		if !c.conn.WaitForStateChange(ctx, state) {
			return fmt.Errorf("%w (%w)", c.unreachable(), context.Cause(ctx))
		}
	}
}

// unreachable returns an ErrUnreachable that includes the error of the last connection attempt.
func (c *Client) unreachable() error {
	last := c.dials.last()
	if last == nil {
		last = errNoNode
	}
	return fmt.Errorf("%w: %s: %w", ErrUnreachable, c.addrs, last)
}

// Close closes the client's sessions and connections, and waits for its goroutines to exit.
// Operations in flight fail with an unknown outcome. Once the node has confirmed that a session is
// closed, none of the session's operations can take effect later. Close takes up to a second if
// the node does not respond. If Close is called again, it returns the same error.
func (c *Client) Close() error {
	c.closing.Do(func() {
		c.closed.Store(true)
		if c.engine != nil {
			c.engine.close()
		}
		c.cancel()
		c.upkeep.Wait()
		c.unregister()
		c.closeErr = c.closeConns()
	})
	return c.closeErr
}

func (c *Client) closeConns() error {
	for _, conn := range c.conns {
		if err := conn.Close(); err != nil {
			return fmt.Errorf("client: close: %w", err)
		}
	}
	return nil
}

// Shards returns the number of shards in the store, or 0 if the client uses Options.Unary.
func (c *Client) Shards() uint32 {
	if c.engine == nil {
		return 0
	}
	return c.engine.shards
}

// Counter returns a handle to the counter with the given key. It does no I/O.
func (c *Client) Counter(key string) handles.Counter { return handles.NewCounter(c, key) }

// Lock returns a handle to the lock with the given key. It does no I/O.
func (c *Client) Lock(key string) handles.Lock { return handles.NewLock(c, key) }

// Txn returns an empty transaction on the keys of one shard. The argument can be any key in that
// shard, such as the tag that the transaction's keys share.
func (c *Client) Txn(key string) *handles.Txn { return handles.NewTxn(c, key) }

// Map returns a handle to the map entry with the given key. It does no I/O.
func (c *Client) Map(key string) handles.MapEntry { return handles.NewMapEntry(c, key) }

// dialErrors records why the last connection attempt failed.
type dialErrors struct {
	mu  sync.Mutex
	err error // guarded by mu; nil after a success
}

// dialer opens the network connections of one grpc.ClientConn.
type dialer struct {
	options *Options
	errors  *dialErrors
	mu      sync.Mutex
	// conns holds the latest connection to each address, because gRPC may try several at once and keep any
	// one of them. It is guarded by mu.
	conns map[string]net.Conn
}

func (d *dialer) dial(ctx context.Context, addr string) (net.Conn, error) {
	c, err := d.options.Dial(ctx, addr)
	if err == nil {
		err = d.options.checkPlaintext(c)
	}
	if err != nil || d.options.TLS == nil { // with TLS, success is not known until the first read
		d.errors.note(err)
	}
	if err != nil {
		return nil, err
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.conns[addr] = c
	return c, nil
}

// closeConn closes the connection, so that the next stream uses a new connection.
func (d *dialer) closeConn() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, conn := range d.conns {
		_ = conn.Close()
	}
	clear(d.conns)
}

func (d *dialErrors) note(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.err = err
}

func (d *dialErrors) last() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.err
}
