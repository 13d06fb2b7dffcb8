package server

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// A sink receives a watch's messages on any transport. Send may block for as long as the client
// does not read. No messages are queued while Send is blocked.
type sink interface {
	Send(m proto.Message) error
}

// sharedMessage wraps an event's message so that the codecs encode it only once for all watchers
// of the key.
type sharedMessage struct {
	proto.Message

	event *handles.Event
}

func shared(e *handles.Event) *sharedMessage { return &sharedMessage{e.Message(), e} }

// encoded returns the message in the given encoding, which is cached in the event.
func (m *sharedMessage) encoded(encoding string, encode func(proto.Message) ([]byte, error)) ([]byte, error) {
	return m.event.Encoded(encoding, encode)
}

// watchTable limits the number of watches on a server, and ends the watches when the server stops.
type watchTable struct {
	limit, perConn int
	full           *failure.Error // rejects the watches beyond limit
	warnings       rateLimit      // limits warnings about streams that cannot be served

	mu     sync.Mutex // guards the fields below
	open   map[*openWatch]struct{}
	conns  map[string]int // number of watches per connection, by remote address
	closed bool
}

type openWatch struct {
	conn string
	end  context.CancelCauseFunc
}

var (
	errManyWatches = failure.New(failure.Overloaded, "watch limit reached on this node").After(time.Second)
	errConnWatches = failure.New(failure.Overloaded, "watch limit reached on this connection; open another connection").After(time.Second)
)

func newWatchTable(limit, perConn int) *watchTable {
	return &watchTable{limit: limit, perConn: perConn, full: errManyWatches, open: make(map[*openWatch]struct{}), conns: make(map[string]int)}
}

// enter registers a watch or returns the reason for rejecting it. A registered watch must call
// leave when it ends.
func (t *watchTable) enter(w *openWatch) *failure.Error {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.closed:
		return errStopping
	case len(t.open) >= t.limit:
		return t.full
	case t.conns[w.conn] >= t.perConn:
		return errConnWatches
	}
	t.open[w] = struct{}{}
	t.conns[w.conn]++
	return nil
}

func (t *watchTable) leave(w *openWatch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.open, w)
	if t.conns[w.conn]--; t.conns[w.conn] == 0 {
		delete(t.conns, w.conn)
	}
}

// close ends all watches with STOPPING and rejects new watches.
func (t *watchTable) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	for w := range t.open {
		w.end(errStopping)
	}
}

func (t *watchTable) count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.open)
}

// watchCaller runs the watches of one method on one transport.
type watchCaller struct {
	*caller

	method *handles.WatchMethod
	serve  serveWatch
}

// serveWatch serves a watch that has been admitted.
type serveWatch func(ctx context.Context, b Backend, c *watchCaller, in keyedMessage, to sink) error

// request returns an empty request message.
func (c *watchCaller) request() keyedMessage {
	return c.method.Request("").(keyedMessage) //nolint:errcheck // every such request has a key
}

// sendError wraps a transport error, which cannot be reported to the client.
type sendError struct{ error }

// watch sends a key's events until the client disconnects, the backend ends the watch or the
// server stops. The argument conn is the remote address of the client's connection.
func (c *watchCaller) watch(ctx context.Context, conn string, in keyedMessage, to sink) error {
	w := workFunc(func(ctx context.Context, b Backend) error { return c.serve(ctx, b, c, in, to) })
	if c.intercept != nil && (c.method.Kind == handles.KindGrain || c.method == handles.LockHolding || !c.forwarded(ctx)) { // nodes forward only the watches of built-in kinds
		w = c.intercepted(watchTarget(c.method.Method, in), w)
	}
	return c.runWatch(ctx, conn, in, w)
}

// runWatch is like run for a long-lived call. It ends the work if the caller loses the permission
// or the server stops.
func (c *caller) runWatch(ctx context.Context, conn string, in proto.Message, w workFunc) error {
	if refused := c.verifyTarget(ctx); refused != nil {
		c.metrics.fail(refused.Reason)
		return c.transport.fail(ctx, refused)
	}
	ctx, done, refused := c.follow(ctx, c.need, in)
	defer done()
	if refused == nil {
		ctx, refused = c.withInfo(ctx)
	}
	if refused != nil {
		c.metrics.fail(refused.Reason)
		return c.transport.fail(ctx, refused)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if stream, ok := ctx.Value(responseStreamKey{}).(*responseStream); ok {
		stream.begin(ctx)
	}
	open := &openWatch{conn: conn, end: cancel}
	if refused := c.watches.enter(open); refused != nil {
		c.metrics.fail(refused.Reason)
		return c.transport.fail(ctx, refused)
	}
	defer c.watches.leave(open)
	if c.tracer != nil {
		w = c.tracedWatch(in, w)
	} else {
		ctx = untraced(ctx)
	}
	return c.ended(ctx, whyEnded(ctx, c.guarded(ctx, w)))
}

// serveEvents sends the events of a key.
func serveEvents(ctx context.Context, b Backend, c *watchCaller, in keyedMessage, to sink) error {
	announced, hops := false, watchHops(ctx)
	if hops > 0 && !c.fromNode(ctx) {
		return c.errNotNode()
	}
	w := &handles.Watch{Method: c.method, Key: in.GetKey(), Idle: c.heartbeat, Hops: hops}
	announce := func() {
		if !announced && w.Origin.Node != "" {
			c.transport.answered(ctx, w.Origin)
			announced = true
		}
	}
	w.Each = func(e *handles.Event) error {
		announce()
		if err := to.Send(shared(e)); err != nil {
			return sendError{err}
		}
		return nil
	}
	err := b.Watch(ctx, w)
	announce()
	return err
}

// ended records the end of a watch in the metrics, and converts the watch's error for the
// transport.
func (c *caller) ended(ctx context.Context, err error) error {
	if lost, ok := errors.AsType[sendError](err); ok {
		c.metrics.ok.Inc() // the client has disconnected
		return lost.error
	}
	e := c.failure(ctx, c.method.Procedure, err)
	if e.Reason == failure.Canceled {
		c.metrics.ok.Inc()
	} else {
		c.metrics.fail(e.Reason)
	}
	return c.transport.fail(ctx, e)
}
