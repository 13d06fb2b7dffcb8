package admit

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/server/internal/listen"
)

// Watches limits the number of watches on a server, and ends the watches when the server stops.
type Watches struct {
	limit, perConn int
	full           *failure.Error   // rejects the watches beyond limit
	Warnings       listen.RateLimit // limits warnings about watches that cannot be served
	refusals       listen.RateLimit // limits warnings about the limits above

	mu     sync.Mutex // guards the fields below
	open   map[*openWatch]struct{}
	conns  map[string]int // number of watches per connection, by remote address
	closed bool
}

type openWatch struct {
	conn string
	end  context.CancelCauseFunc
	// holdsLock is set if ending the watch would release a lock.
	holdsLock bool
	// ofClient is set if conn is a result of Control.ClientOf.
	ofClient bool
	// claimed, if not empty, replaces conn while the table is less than half full. Forged names therefore
	// cannot take the other half.
	claimed string
}

// maxClientWatches limits the watches of one client of a closed handler.
const maxClientWatches = 1024

var (
	errManyWatches   = failure.New(failure.Overloaded, "watch limit reached on this node").After(time.Second)
	errClientWatches = failure.New(failure.TooManyFollowers, "too many watches and feeds for one client: limit %d", maxClientWatches).After(5 * time.Second)
	errConnWatches   = failure.New(failure.Overloaded, "watch limit reached on this connection; open another connection").After(time.Second)
)

// NewWatches returns an empty table. If full is not nil, it replaces the error for watches beyond limit.
func NewWatches(limit, perConn int, full *failure.Error) *Watches {
	return &Watches{limit: limit, perConn: perConn, full: cmp.Or(full, errManyWatches), open: make(map[*openWatch]struct{}), conns: make(map[string]int)}
}

// enter registers a watch or returns the reason for rejecting it. A registered watch must call
// leave when it ends.
func (t *Watches) enter(w *openWatch) *failure.Error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if w.claimed != "" && len(t.open) < t.limit/2 {
		w.conn = w.claimed
	}
	switch {
	case t.closed:
		return ErrStopping
	case len(t.open) >= t.limit:
		return t.full
	case w.ofClient && t.conns[w.conn] >= maxClientWatches:
		return errClientWatches
	case t.conns[w.conn] >= t.perConn:
		return errConnWatches
	}
	t.open[w] = struct{}{}
	t.conns[w.conn]++
	return nil
}

func (t *Watches) leave(w *openWatch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.open, w)
	t.conns[w.conn]--
	if t.conns[w.conn] == 0 {
		delete(t.conns, w.conn)
	}
}

// Close ends all watches with STOPPING and rejects new watches.
func (t *Watches) Close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closed = true
	for w := range t.open {
		w.end(ErrStopping)
	}
}

// ErrUnready ends the watches of a node that is not ready. Clients resume a watch after STOPPING.
var ErrUnready = failure.New(failure.Stopping, "this node is not ready, and may miss changes; try another one")

// Dismiss ends the open watches with ErrUnready. It spares the holders of locks, whose leases tell them of a failure.
func (t *Watches) Dismiss() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for w := range t.open {
		if !w.holdsLock {
			w.end(ErrUnready)
		}
	}
}

// Count returns the number of open watches.
func (t *Watches) Count() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	return len(t.open)
}

// SendError wraps a transport error, which cannot be reported to the client.
type SendError struct{ Err error }

func (e SendError) Error() string { return e.Err.Error() }

// beginKey is the context key for the function of OnWatch.
type beginKey struct{}

// OnWatch returns a context in which RunWatch calls begin once it has authorized a watch. The argument
// of begin ends with the watch.
func OnWatch(ctx context.Context, begin func(context.Context)) context.Context {
	return context.WithValue(ctx, beginKey{}, begin)
}

// RunWatch is like Run for a long-lived call. It ends the work if the caller loses the permission
// or the server stops. conn is the client's remote address. The work must call Control.AroundWatch itself.
func (e *Endpoint) RunWatch(ctx context.Context, conn string, in proto.Message, w WorkFunc) error {
	ctx, done, refused := e.control.follow(ctx, e.need, in)
	defer done()
	if refused == nil {
		ctx, refused = e.control.withInfo(ctx)
	}
	if refused != nil {
		return e.Refuse(ctx, refused)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if begin, ok := ctx.Value(beginKey{}).(func(context.Context)); ok {
		begin(ctx)
	}
	open := &openWatch{conn: conn, end: cancel, holdsLock: e.Method == invoke.LockHolding.Method}
	if clientOf := e.control.ClientOf; clientOf != nil {
		open.ofClient = true
		open.conn, open.claimed = clientOf(ctx, conn)
	}
	if refused := e.control.Watches.enter(open); refused != nil {
		if refused.Reason != failure.Stopping && e.control.Watches.refusals.Allow() {
			e.control.Log.WarnContext(ctx, "refused a watch or a feed", slog.Any("err", refused))
		}
		return e.Refuse(ctx, refused)
	}
	defer e.control.Watches.leave(open)
	if refused := e.control.Memory.Take(e.control.watchUse(ctx), listen.WatchBytes); refused != nil {
		return e.Refuse(ctx, refused)
	}
	defer e.control.Memory.Release(listen.WatchBytes)
	if e.control.Tracer != nil {
		w = e.tracedWatch(in, w)
	} else {
		ctx = untraced(ctx)
	}
	return e.ended(ctx, WhyEnded(ctx, e.recovering(ctx, w)))
}

// ended records the end of a watch in the metrics, and converts the watch's error for the
// transport.
func (e *Endpoint) ended(ctx context.Context, err error) error {
	if lost, ok := errors.AsType[SendError](err); ok {
		e.metrics.OK.Inc() // the client has disconnected
		return lost.Err
	}
	why := e.control.Failure(ctx, e.Method.Procedure, err)
	if why.Reason != failure.Canceled && !errors.Is(why, ErrLoginDue) {
		e.metrics.Fail(why.Reason)
	} else {
		e.metrics.OK.Inc()
	}
	return e.Transport.Fail(ctx, why)
}
