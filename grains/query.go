package grains

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// OnQuery binds a read method to a handler that may query indexes and read other grains. To its callers, such a query
// method is an ordinary read. Its watchers get a new reply whenever anything that the handler has read changes, so a
// list or a total stays current.
//
// All queries of one run show the same moment, on the same stores as [Index.Count]. If a query cannot, it returns an
// error, and the handler runs again, with new copies of the state and the request, whether it returns or panics. A
// call of another grain sees that grain's latest state.
//
// The handler runs outside the shard on a copy of the state, and delays no write. It must not change that copy. One run
// may take 10 s, make 256 queries and reads, and get 10,000 rows or groups. A query method cannot be a step of a
// transaction, or the method of a [Rule].
//
// Audience: generated code.
func OnQuery[S, Q, A any](m ReadMethod[Q, A], handle func(state *S, q *Query, in Q) (A, error)) Part[S] {
	h := newHandler(m.to, "handler", handle, handle == nil)
	h.query = func(s *state, q *Query, in unsafe.Pointer) (unsafe.Pointer, error) {
		out, err := handle((*S)(s.value()), q, load[Q](m.to.request, in))
		return place(m.to.reply, out, nil), err
	}
	return Part[S]{part: part{handler: h, site: caller()}}
}

// Query is passed to the handler of a query method; see [OnQuery]. It implements context.Context and [handles.Invoker],
// so pass it for both, as in ByDate.Page(q, q, r, 50). Whatever the handler reads in another way is not watched.
//
// A Query is safe for concurrent use, and is valid until the handler returns.
type Query struct {
	ctx   context.Context
	host  kind.QueryHost
	reads handles.Invoker
	view  *View
	now   func() time.Time
}

// Deadline implements context.Context.
func (q *Query) Deadline() (time.Time, bool) { return q.ctx.Deadline() }

// Done implements context.Context.
func (q *Query) Done() <-chan struct{} { return q.ctx.Done() }

// Err implements context.Context.
func (q *Query) Err() error { return q.ctx.Err() }

// queryKey is the context key for a *Query. Its context holds no user, because watchers share a run until it asks for one.
type queryKey struct{}

// Value implements context.Context.
func (q *Query) Value(key any) any {
	if key == (queryKey{}) {
		return q
	}
	return q.ctx.Value(key)
}

// Key returns the grain's key. Rules and rights check only this key, so take the tenant from it, never from the request.
func (q *Query) Key() string { return q.view.Key() }

// Caller is like [View.Caller]. Watchers with different callers then no longer share a run.
func (q *Query) Caller() Caller { return q.view.Caller() }

// Meta is like [View.Meta]. Watchers with different callers or metadata then no longer share a run.
func (q *Query) Meta(key string) string { return q.view.Meta(key) }

// Now is like [View.Now]. The passing of time is not a change, so it causes no new reply.
func (q *Query) Now() time.Time {
	q.host.ReadsClock()
	return q.now()
}

// Log is like [View.Log].
func (q *Query) Log() *slog.Logger { return q.view.Log() }

// Watchers returns the users who are watching this method of this grain, with any request. It returns the first 10,000 in
// sorted order, each once, and omits anonymous watchers. A user stays listed for 3 s after their last watch has ended.
//
// Presence is only a hint, and is not stored. If a connection vanishes without being closed, its user can stay listed for
// about a minute.
func (q *Query) Watchers() []string { return q.host.Watchers() }

// Invoke implements [handles.Invoker] for queries, totals and the reads of single grains. Anything else fails with
// INVALID_FIELD, and so does a call of a query method. The other grain sees this grain as its [Caller], without a user
// or metadata, unless ctx has them from [WithUser] or [WithMeta].
func (q *Query) Invoke(ctx context.Context, op *handles.Operation) error {
	info := callinfo.Info{Kind: q.view.of, Key: q.view.key}
	info.Overlay(callinfo.From(ctx))
	defer func(given *callinfo.Info) { op.Info = given }(op.Info) // the handler may reuse op
	op.Info = &info
	return q.reads.Invoke(ctx, op)
}

// queryRun is one run of a query method. It implements kind.Query.
type queryRun struct {
	*rerun

	query Query
}

// prepareQuery returns a queryRun, or an error if the handler cannot run.
func (h *handler) prepareQuery(s *state, t *kind.Turn, request proto.Message) error {
	if t.Message {
		return failure.New(failure.InvalidField, "%s is a query method, so it cannot receive messages", h)
	}
	if err := s.Open(t); err != nil {
		return err
	}
	r := new(queryRun)
	err := s.runOffShard(t, request, false, func(own *state, _ *Turn, q *command, a *answer) error {
		return h.runQuery(own, &r.query, q, a)
	})
	var ok bool
	if r.rerun, ok = err.(*rerun); !ok {
		return err
	}
	r.query.view = &r.turn.View
	r.query.now = sync.OnceValue(r.turn.Now)
	return r
}

// Attach implements kind.Query.
func (r *queryRun) Attach(host kind.QueryHost) { r.query.host = host }

// Run implements kind.Slow.
func (r *queryRun) Run(ctx context.Context, run *kind.SlowRun) {
	r.query.ctx = context.WithValue(ctx, kind.QueryMethodKey{}, r.command.GetMethod()) //nolint:fatcontext // the handler runs once
	r.rerun.Run(ctx, run)
}

// finish implements ended. Unlike rerun.finish, it hands the reply over without a copy. Only watchers share a reply, and they
// reuse no buffer.
func (r *queryRun) finish(t *kind.Turn, to proto.Message) (*state, *effects, error) {
	a := encodedAnswer(to)
	if r.err != nil || a == nil {
		return r.rerun.finish(t, to)
	}
	a.Reply, a.Encoding = r.answer.GetReply(), r.answer.GetEncoding()
	return nil, nil, nil
}

func (h *handler) runQuery(s *state, q *Query, request *command, a *answer) error {
	in, as, err := h.take(s, request, false)
	if err != nil {
		return err
	}
	as = h.replyEncoding(request, as)
	if as != h.request.own() {
		a.Encoding = as
	}
	m := s.sharedState.machine
	original := m.borrowSnapshot()
	defer m.snapshots.Put(original)
	first := true
	a.Reply, err = q.host.Evaluate(q.ctx, s.Append, func(ctx context.Context, reads handles.Invoker) (_ []byte, err error) {
		if first {
			err = original.Save(s.value())
			first = false
		} else { // the discarded run may have changed its arguments, and its goroutines may still have them
			if in, _, err = h.decode(request, nil); err != nil {
				return nil, err
			}
			s = m.newState()
			err = original.Clone(s.value())
		}
		if err != nil {
			return nil, failure.Wrap(err, failure.HandlerFailed, "the state of %s has %v", m.name, err)
		}
		return h.evaluate(s, &Query{ctx: ctx, host: q.host, reads: reads, view: q.view, now: q.now}, in, as)
	})
	return err
}

// evaluate calls the function of a query method, and encodes its reply.
func (h *handler) evaluate(s *state, q *Query, in unsafe.Pointer, as encoding) ([]byte, error) {
	out, err := h.query(s, q, in)
	if !isNil(err) {
		return nil, h.queryFailed(err)
	}
	buffer, _ := replyBuffers.Get().(*[]byte)
	defer replyBuffers.Put(buffer)
	reply, err := h.appendReply((*buffer)[:0], out, as)
	if cap(reply) > maxReplyBuffer {
		return reply, err
	}
	*buffer = reply
	return append([]byte(nil), reply...), err
}

// replyBuffers has the memory in which the replies of query methods are encoded. A list that grew its own would allocate it
// several times over.
var replyBuffers = sync.Pool{New: func() any { return new([]byte) }}

const maxReplyBuffer = 64 << 10

// queryFailed is like refused, but keeps the reasons for which a query fails. They cannot mislead the caller, because a
// query method changes nothing.
func (h *handler) queryFailed(err error) error {
	e, _ := errors.AsType[*failure.Error](err)
	if e == nil || refusalIn(err) != nil {
		return refused(h, err)
	}
	switch e.Reason {
	case failure.InvalidField, failure.InvalidCursor, failure.Limit, failure.Overflow,
		failure.IndexNotReady, failure.StateTooNew, failure.StoreUnavailable, failure.Overloaded:
		return failure.New(e.Reason, "%s: %s", h, e.Message).After(e.RetryAfter)
	case failure.NotOwner, failure.Moving, failure.Unreachable, failure.Stopping: // these would describe this grain's shard
		return failure.New(failure.StoreUnavailable, "%s cannot read another grain: %s", h, excerpt(e)).After(e.RetryAfter)
	default:
		return refused(h, err)
	}
}
