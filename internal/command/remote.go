package command

import (
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/command/cli"
)

// remote holds the flags of the commands that call a node.
type remote struct {
	Addr    string        `default:"127.0.0.1:7411" env:"QUERN_ADDR" placeholder:"HOST:PORT" help:"Address of the node to call, or a comma-separated list of addresses. If a node is unreachable, the next one is tried."`
	Timeout time.Duration `default:"10s" placeholder:"D" help:"Timeout for the call."`
	format
	identity
}

// call connects to the node and runs f. The timeout covers both steps together.
func (r *remote) call(ctx context.Context, a *app, f func(context.Context, connection) error) error {
	// A session is not worth opening for a single operation.
	return r.within(ctx, a, 0, client.Options{Unary: true}, f)
}

// invoke is like call for a single operation, whose key and idempotency key are those of the request.
func (r *remote) invoke(ctx context.Context, a *app, method *handles.Method, in writeRequest, reply proto.Message) error {
	return r.call(ctx, a, func(ctx context.Context, c connection) error {
		return c.Invoke(ctx, operation(method, in, reply))
	})
}

type writeRequest interface {
	proto.Message
	GetKey() string
	GetIdempotencyKey() string
}

func operation(method *handles.Method, in writeRequest, reply proto.Message) *handles.Operation {
	return &handles.Operation{Method: method, Key: in.GetKey(), IdempotencyKey: in.GetIdempotencyKey(), Request: in, Reply: reply}
}

// within is like remote.call, but adds the given wait time to the timeout, and uses the given
// client options.
func (r *remote) within(ctx context.Context, a *app, wait time.Duration, o client.Options, f func(context.Context, connection) error) error {
	if r.Timeout <= 0 {
		return cli.Usagef("--timeout %v: must be greater than 0", r.Timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, r.Timeout+wait)
	defer cancel()
	c, err := a.connect(ctx, "--addr", r.Addr, &r.identity, o)
	if err != nil {
		return err
	}
	defer c.Close()
	return a.explain(f(ctx, writeTracker{c, &a.writes}))
}

// explain adds the error of the previous attempt to a timeout error, because the earlier error
// often shows the real cause, such as an unavailable store.
func (a *app) explain(err error) error {
	f, _ := errors.AsType[*failure.Error](err)
	before := a.retried.Load()
	if before == nil || f == nil || f.Reason != failure.DeadlineExceeded {
		return err
	}
	return failure.Wrap(err, f.Reason, "%s; the previous attempt failed: %s", f.Message, oneLine((*before).Error()))
}

// writeTracker is a connection that records whether a write was sent. A failed command can have
// changed something only if the command sent a write.
type writeTracker struct {
	connection

	writes *bool
}

func (n writeTracker) Invoke(ctx context.Context, op *handles.Operation) error {
	*n.writes = *n.writes || op.Method.Write
	return n.connection.Invoke(ctx, op)
}

// connect dials addr. The argument "flag" is the name of the flag that supplied the address, for
// error messages.
func (a *app) connect(ctx context.Context, flag, addr string, as *identity, o client.Options) (connection, error) {
	if a.txn != nil {
		return a.txn, nil
	}
	for one := range strings.SplitSeq(addr, ",") {
		if _, port, err := net.SplitHostPort(strings.TrimSpace(one)); err != nil || port == "" {
			return nil, cli.Usagef("%s %q: %q is not HOST:PORT", flag, addr, one)
		}
	}
	o, err := as.apply(o)
	if err != nil {
		return nil, err
	}
	a.anonymous = o.Token == nil
	o.Hooks.Retried = func(_ string, err error) { a.retried.Store(&err) }
	return a.dial(ctx, addr, o)
}

// connectFor is like app.connect, for a command that makes many calls. The timeout applies
// only to connecting.
func (a *app) connectFor(ctx context.Context, addr string, as *identity, timeout time.Duration, o client.Options) (connection, error) {
	if timeout <= 0 {
		return nil, cli.Usagef("--timeout %v: must be greater than 0", timeout)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return a.connect(ctx, "--addr", addr, as, o)
}

// integer is a 64-bit decimal number. Unlike the parser's own integers, this type accepts no other
// base, so 010 is ten.
type integer int64

// Decode implements kong.MapperValue.
func (i *integer) Decode(ctx *kong.DecodeContext) error {
	text, err := cli.Argument(ctx)
	if err != nil {
		return err
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil {
		return cli.Usagef("%q is not a 64-bit decimal integer", text)
	}
	*i = integer(n)
	return nil
}
