package node

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/quern-io/quern/actors"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/sys/stack"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Invoke implements handles.Invoker. It runs an operation on the key's shard, whether the shard is
// on this node or on another. Programs call Invoke indirectly, through handles and grain methods.
func (n *Node) Invoke(ctx context.Context, op *handles.Operation) error {
	stack.Reserve[[4 << 10]byte]() // the caller usually runs the handler
	info := callinfo.From(ctx)
	if info == nil && op.Info == nil && n.tracer == nil {
		return n.route(ctx, op)
	}
	var err error
	if info.CountsWrites() {
		err = n.ownRoutes.Invoke(ctx, n, op, n.invokeGuarded)
	} else {
		err = n.invokeGuarded(ctx, op)
	}
	if op.Method == invoke.GrainPoll {
		return checkPoll(ctx, op.Key, err)
	}
	return err
}

// invokeGuarded runs an operation that may be the waiting call of a program's own route.
func (n *Node) invokeGuarded(ctx context.Context, op *handles.Operation) error {
	if isSlowWrite(op) && callinfo.From(ctx).UserName() != "" {
		var done func()
		ctx, done = n.handlers.BeginWait(ctx)
		defer done()
	}
	guard := routeWaitsOf(ctx, op)
	if guard == nil {
		return n.invokeDescribed(ctx, op)
	}
	guard.invoke(ctx, []*handles.Operation{op}, func([]*handles.Operation) { op.Err = n.invokeDescribed(ctx, op) })
	return op.Err
}

// invokeDescribed runs an operation that may have a caller, metadata or a trace context.
func (n *Node) invokeDescribed(ctx context.Context, op *handles.Operation) error {
	if n.tracer != nil {
		if present, sampled := tracing.Decision(ctx); present && !sampled && op.Method != invoke.GrainPoll {
			return n.invokeWithInfo(ctx, op, tracing.AsUnsampled(infoOf(ctx, op)))
		} else if present || tracing.Carried(op.Info) {
			return n.invokeTraced(ctx, op)
		}
	}
	if op.Info != nil || callinfo.From(ctx) != nil {
		return n.invokeWithInfo(ctx, op, infoOf(ctx, op))
	}
	return n.route(ctx, op)
}

// infoOf returns the operation's Info, or the Info in ctx if the operation has none.
func infoOf(ctx context.Context, op *handles.Operation) *callinfo.Info {
	if op.Info != nil {
		return op.Info
	}
	return callinfo.From(ctx)
}

// invokeWithInfo runs an operation with the given caller, metadata and trace context.
func (n *Node) invokeWithInfo(ctx context.Context, op *handles.Operation, info *callinfo.Info) error {
	if err := info.Err(); err != nil {
		return err
	}
	own := op.Info
	defer func() { op.Info = own }() // the caller may reuse op with another context
	op.Info = info
	return n.route(ctx, op)
}

// route runs an operation on this node, or forwards it to the owner of its shard.
func (n *Node) route(ctx context.Context, op *handles.Operation) error {
	if op.Key == "" && op.Method.Kind == invoke.KindKey {
		return n.query(ctx, op)
	}
	if n.member != nil {
		return n.member.router.Invoke(ctx, op)
	}
	return n.invokeHere(ctx, op)
}

// query answers an operation that reads the grains of all shards.
func (n *Node) query(ctx context.Context, op *handles.Operation) error {
	switch in := op.Request.(type) {
	case *quernv1.KeyServiceFindRequest:
		if len(in.GetWhere()) > 0 && op.Method != invoke.KeyFindWhere {
			return failure.New(failure.InvalidField, "Find takes no conditions; call FindWhere")
		}
		if out, ok := op.Reply.(*quernv1.KeyServiceFindResponse); ok {
			page, err := n.runtime.FindGrains(ctx, in)
			if err != nil {
				page, err = queryUpgraded[quernv1.KeyServiceFindResponse](ctx, n.member, op, err)
			}
			if op.Passage == nil { // only a stream encodes the page at once
				paging.Detach(page, ctx.Value(kind.QueryMethodKey{}) != nil)
			}
			out.Grains, out.Next = page.GetGrains(), page.GetNext()
			out.Fingerprints = page.GetFingerprints()
			return err
		}
	case *quernv1.KeyServiceTotalRequest:
		if out, ok := op.Reply.(*quernv1.KeyServiceTotalResponse); ok {
			result, err := n.runtime.TotalGrains(ctx, in)
			if err != nil {
				result, err = queryUpgraded[quernv1.KeyServiceTotalResponse](ctx, n.member, op, err)
			}
			out.Totals = result.GetTotals()
			return err
		}
	case *quernv1.KeyServiceChangesRequest:
		if out, ok := op.Reply.(*quernv1.KeyServiceChangesResponse); ok {
			page, err := n.runtime.ListChanges(ctx, in)
			out.Changes = page.GetChanges()
			out.Cursor = page.GetCursor()
			out.CaughtUp = page.GetCaughtUp()
			return err
		}
	}
	return failure.New(failure.UnknownMethod, "%T with the reply %T is not a query", op.Request, op.Reply)
}

// invokeHere runs an operation on a shard of this node.
func (n *Node) invokeHere(ctx context.Context, op *handles.Operation) (err error) {
	if op.Method.Many {
		ops := [1]*handles.Operation{op}
		n.submitAll(ctx, ops[:])
		return op.Err
	}
	shard := keyspace.Shard(op.Key, n.info.Shards)
	var epoch uint64
	if in, out := pollOf(op); in != nil {
		epoch, err = n.runtime.Poll(ctx, shard, op.Info, in, out)
	} else {
		of := operation(op)
		epoch, err = n.runtime.Invoke(ctx, shard, &of)
	}
	op.Origin = handles.Origin{Node: n.cfg.Node, Shard: shard, Epoch: epoch}
	return err
}

// pollOf returns the messages of a poll, or nil if the operation is not a poll.
func pollOf(op *handles.Operation) (*quernv1.GrainServicePollRequest, *quernv1.GrainServicePollResponse) {
	if in, ok := op.Request.(*quernv1.GrainServicePollRequest); ok {
		if out, ok := op.Reply.(*quernv1.GrainServicePollResponse); ok {
			return in, out
		}
	}
	return nil, nil
}

// Watch implements invoke.Watcher, for handles.Counter.Watch and similar methods. It fails with
// STOPPING when the node closes.
func (n *Node) Watch(ctx context.Context, w *handles.Watch) error {
	once := n.watchHere
	if n.member != nil {
		once = n.member.router.Watch
	}
	return invoke.Rewatch(ctx, w, once, func(err error) bool { return errors.Is(err, failure.Stopping) && n.draining.Load() })
}

// watchHere watches a key on this node until the key's shard ends the watch.
func (n *Node) watchHere(ctx context.Context, w *handles.Watch) error {
	shard := keyspace.Shard(w.Key, n.info.Shards)
	epoch, _ := n.runtime.Epoch(shard)
	w.Origin = handles.Origin{Node: n.cfg.Node, Shard: shard, Epoch: epoch}
	return n.runtime.Watch(ctx, shard, w.Method.Kind, w.Key, w.Idle, func(e *invoke.Event) error {
		w.Origin.Epoch = e.Message().GetEpoch()
		return w.Each(e)
	})
}

// operation converts op to the runtime's representation. The runtime does not retain the converted
// value.
func operation(op *handles.Operation) actors.Operation {
	return actors.Operation{
		Kind: op.Kind(), Key: op.Key, Method: op.Method.Procedure, ReadOnly: !op.Method.Write,
		IdempotencyKey: op.IdempotencyKey, KeptFor: op.KeptFor, Info: op.Info, Session: op.Session, Memo: op.Memo, Guard: actors.GuardOf(op),
		Command: op.Request, Reply: op.Reply, Short: op.Passage != nil && op.Method == invoke.GrainWrite,
	}
}

// EndWaits implements server.Backend. An operation that EndWaits interrupts keeps its position in
// the lock's queue.
func (n *Node) EndWaits() { n.runtime.EndWaits() }

// OpenSession implements server.Backend. It fails with OVERLOADED if the shard has too
// many sessions.
func (n *Node) OpenSession(shard uint32, done func(id string, epoch uint64, err error)) {
	n.runtime.OpenSession(shard, done)
}

// CloseSession implements server.Backend.
func (n *Node) CloseSession(shard uint32, id string, done func(epoch uint64, err error)) {
	n.runtime.CloseSession(shard, id, done)
}

// Submit implements op.Submitter for the shards of this node. It fills in the operation's Origin,
// except for the epoch, which is passed to the op.Completer with the result.
func (n *Node) Submit(o *handles.Operation, deadline time.Time, done op.Completer) {
	if o.Method.Many {
		op.SubmitEach(o, n.Submit, deadline, done)
		return
	}
	of := operation(o)
	n.runtime.Submit(n.setOrigin(o), &of, deadline, done)
}

// setOrigin sets the node and shard of op.Origin, and returns the shard.
func (n *Node) setOrigin(op *handles.Operation) (shard uint32) {
	shard = op.Origin.Shard
	if !op.Placed {
		shard = keyspace.Shard(op.Key, n.info.Shards)
	}
	op.Origin = handles.Origin{Node: n.cfg.Node, Shard: shard}
	return shard
}

// SubmitWait implements server.Backend. A canceled operation fails with CANCELED, unless its
// result was already determined.
func (n *Node) SubmitWait(op *handles.Operation, deadline time.Time, done op.Completer) (cancel func(final bool)) {
	shard := n.setOrigin(op)
	if in, out := pollOf(op); in != nil {
		return n.runtime.SubmitPoll(shard, op.Info, in, out, done)
	}
	of := operation(op)
	forwarded := op.Passage != nil && op.Passage.Hops > 0 // op may be recycled before Submit returns
	ticket := n.runtime.Submit(shard, &of, deadline, done)
	if forwarded { // the caller outlives the forwarding node, and then retries through another one
		return ticket.Suspend
	}
	return ticket.Cancel
}

// SubmitCommands implements op.CommandSubmitter.
func (n *Node) SubmitCommands(c *op.Commands, places []uint32) { n.runtime.SubmitCommands(c, places) }

// InvokeAll implements invoke.Batcher.
func (n *Node) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	if callinfo.From(ctx).CountsWrites() {
		n.ownRoutes.InvokeAll(ctx, n, ops, n.invokeAllGuarded)
	} else {
		n.invokeAllGuarded(ctx, ops)
	}
}

// invokeAllGuarded is like invokeGuarded, for a batch.
func (n *Node) invokeAllGuarded(ctx context.Context, ops []*handles.Operation) {
	if callinfo.From(ctx).UserName() != "" && slices.ContainsFunc(ops, isSlowWrite) {
		var done func()
		ctx, done = n.handlers.BeginWait(ctx)
		defer done()
	}
	if guard := routeWaitsOf(ctx, ops...); guard != nil {
		guard.invoke(ctx, ops, func(ops []*handles.Operation) { n.invokeAllDescribed(ctx, ops) })
		return
	}
	n.invokeAllDescribed(ctx, ops)
}

// invokeAllDescribed is like invokeDescribed, for a batch.
func (n *Node) invokeAllDescribed(ctx context.Context, ops []*handles.Operation) {
	if n.tracer != nil && tracing.Present(ctx) {
		n.invokeAllTraced(ctx, ops)
		return
	}
	n.invokeAll(ctx, ops)
}

// invokeAll is InvokeAll without a span.
func (n *Node) invokeAll(ctx context.Context, ops []*handles.Operation) {
	if info := callinfo.From(ctx); info != nil {
		if err := info.Err(); err != nil {
			for _, op := range ops {
				op.Err = err
			}
			return
		}
		for _, op := range ops {
			op.Info = cmp.Or(op.Info, info)
		}
		defer forgetInfo(ops, info)
	}
	if n.member != nil {
		invoke.All(ctx, n.member.router, ops)
		return
	}
	n.submitAll(ctx, ops)
}

// forgetInfo takes a context's Info out of the operations again, because their caller may reuse them
// with another context.
func forgetInfo(ops []*handles.Operation, info *callinfo.Info) {
	for _, op := range ops {
		if op.Info == info {
			op.Info = nil
		}
	}
}

// submitAll runs operations concurrently on the shards of this node, and waits for them.
func (n *Node) submitAll(ctx context.Context, ops []*handles.Operation) {
	deadline, _ := ctx.Deadline()
	all := op.NewWaiter(len(ops))
	var waits []func(final bool)
	for i, op := range ops {
		if err := ctx.Err(); err != nil {
			all.For(i).Completed(0, actors.RefusedEarly(err))
		} else if op.Method.Waits {
			waits = append(waits, n.SubmitWait(op, deadline, all.For(i)))
		} else {
			n.Submit(op, deadline, all.For(i))
		}
	}
	if abandoned := all.Wait(ctx); abandoned {
		for _, cancel := range waits {
			cancel(true)
		}
	}
	for i, op := range ops {
		op.Origin.Epoch, op.Err = all.Answer(i)
	}
}
