package live

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/actors/internal/host"
	scan "github.com/quern-io/quern/actors/internal/query"
	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// attempt is one call of the handler within a run. It owns everything that the handler can use up or spoil, so that
// neither a discarded attempt nor a goroutine that it has left behind affects the next one.
type attempt struct {
	*run

	// life is the handler's context, which ends when the handler returns.
	life context.Context
	// moment serves the queries that use no windows. Only the first attempt uses windows.
	moment *scan.Moment
	first  bool

	reads, rows atomic.Int64
	// fullPages has as its keys the cursors that follow the attempt's full pages.
	fullPages sync.Map
}

// runHandler calls the handler until its queries have shown one moment.
func (r *run) runHandler(handle kind.QueryHandler) ([]byte, error) {
	var discarded *scan.Moment
	for {
		life, end := context.WithCancel(r.ctx)
		a := &attempt{run: r, life: life, moment: scan.NewMoment(life, discarded), first: discarded == nil}
		reply, again, err := a.call(handle, end)
		if !again || r.ctx.Err() != nil {
			return reply, err
		}
		discarded = a.moment
		r.restarted = true
	}
}

// call calls the handler and then end, and reports whether the attempt is discarded.
func (a *attempt) call(handle kind.QueryHandler, end context.CancelFunc) (reply []byte, discarded bool, err error) {
	defer func() {
		end()
		discarded = a.moment.End()
		if discarded {
			_ = recover() // the handler may have relied on the query that was refused
		}
	}()
	reply, err = handle(a.life, a)
	return reply, false, err
}

// Invoke implements handles.Invoker.
func (a *attempt) Invoke(ctx context.Context, op *handles.Operation) error {
	if err := a.moment.Err(); err != nil {
		return err
	}
	if a.life.Err() != nil {
		return errRunEnded
	}
	if op.Method.Kind == invoke.KindKey {
		ctx = a.moment.Join(ctx)
	}
	stored, err := a.check(op)
	if err != nil {
		return err
	}
	if a.reads.Add(1) > maxRunReads {
		return errTooManyReads
	}
	in, finds := op.Request.(*quernv1.KeyServiceFindRequest)
	if finds {
		left := maxRunRows + 1 - a.rows.Load() // a page asks for one more row than it returns
		if left <= 0 {
			return errTooManyRows
		}
		if _, continues := a.fullPages.Load(in.GetAfter()); continues {
			left = min(left, maxScanPage)
		}
		in.Limit = min(max(1, in.GetLimit()), uint32(left))
	}
	if a.read == nil {
		err = a.qs.cfg.Invoker.Invoke(ctx, op)
	} else {
		err = a.invokeWatched(ctx, op, stored)
	}
	if err != nil {
		return err
	}
	switch out := op.Reply.(type) {
	case *quernv1.KeyServiceFindResponse:
		a.rows.Add(int64(len(out.GetGrains())))
		if out.GetNext() != "" && len(out.GetGrains()) == int(in.GetLimit()) {
			a.fullPages.Store(out.GetNext(), nil)
		}
	case *quernv1.KeyServiceTotalResponse:
		if a.rows.Add(int64(len(out.GetTotals()))) > maxRunRows {
			return errTooManyRows
		}
	}
	return nil
}

// check refuses what a query method may not do. It returns the stored name of the kind that the operation reads.
func (a *attempt) check(op *handles.Operation) (stored string, _ error) {
	refuse := func(what string) (string, error) {
		return "", failure.New(failure.InvalidField, "a query method cannot %s", what)
	}
	switch m := op.Method; {
	case m.Kind == handles.KindTransaction:
		return refuse("start a transaction")
	case m.Write:
		return refuse("write")
	case m.Waits || m == invoke.KeyChanges:
		return refuse("watch or follow")
	case m.Many:
		return refuse("read many keys in one call; read each of them")
	}
	k, err := a.qs.cfg.Kinds.Find(op.Kind())
	if err != nil {
		return "", err
	}
	if in, ok := op.Request.(interface{ GetMethod() string }); ok && a.qs.has(k.Name(), in.GetMethod()) {
		return refuse("call the query method " + in.GetMethod() + "; move the common code into a function")
	}
	return k.Name(), nil
}

func (a *attempt) invokeWatched(ctx context.Context, op *handles.Operation, stored string) (err error) {
	if op.Method.Kind == invoke.KindKey {
		err = a.queryWindow(op, stored)
	} else {
		err = a.readGrain(ctx, op, stored)
	}
	if err == nil || errors.Is(err, failure.Refused) {
		return err
	}
	a.volatile.Store(true)
	// No notice announces the end of a temporary failure, so the handler must not turn one into a reply.
	e, _ := errors.AsType[*failure.Error](err)
	switch {
	case errors.Is(ctx.Err(), context.Canceled), errors.Is(a.life.Err(), context.Canceled), a.moment.Err() != nil:
	case e != nil && e.Retryable():
		a.retry(e)
	case ctx.Err() != nil || errors.Is(err, failure.OutcomeUnknown):
		a.retry(host.Unreadable(err))
	case errors.Is(err, failure.Denied):
		a.qs.mu.Lock()
		a.swept = true // no notice announces the removal of a block
		a.qs.mu.Unlock()
	}
	return err
}

// queryWindow reads a window with the run's context, so that a page which the handler has prefetched and dropped is read only once.
func (a *attempt) queryWindow(op *handles.Operation, stored string) error {
	request, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend([]byte(op.Method.Name+" "), op.Request)
	if err != nil {
		return failure.Wrap(err, failure.InvalidField, "invalid query: %v", err)
	}
	s, err := a.use(sourceID{request: string(request)}, func() (*source, error) {
		window, err := a.qs.cfg.NewWindow(a.ctx, op.Request)
		return &source{kind: stored, window: window}, err
	})
	crowded := errors.Is(err, errNoRoom)
	switch {
	case err != nil && !crowded:
		return err
	case !a.first: // any window is for the next run
		return a.qs.cfg.Invoker.Invoke(a.moment.Join(a.life), op)
	case crowded:
		return a.moment.Restart()
	}
	found := a.resultOf(s)
	if found.err == nil {
		a.saw(s, found.version)
		found.fill(op.Reply)
	}
	return found.err
}

func (a *attempt) readGrain(ctx context.Context, op *handles.Operation, stored string) error {
	s, err := a.use(sourceID{grain: string(record.AppendStateKey(nil, stored, op.Key))}, func() (*source, error) {
		return &source{kind: stored, shard: keyspace.Shard(op.Key, uint32(len(a.qs.hub.tables)))}, nil
	})
	if err == nil {
		a.saw(s, s.version.Load())
	} else if !errors.Is(err, errNoRoom) {
		return err
	}
	if a.qs.cfg.Unstored[stored] { // only commits leave notices
		a.volatile.Store(true)
		a.qs.mu.Lock()
		a.swept = true
		a.qs.mu.Unlock()
	}
	return a.qs.cfg.Invoker.Invoke(ctx, op)
}
