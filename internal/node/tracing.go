package node

import (
	"context"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/wire/callinfo"
)

// newTracer returns the node's tracer, or nil if the node has no TracerProvider.
func (n *Node) newTracer() *tracing.Tracer {
	var methods []tracing.Method
	for _, k := range n.kinds {
		measured, ok := k.(kind.Measured)
		if !ok {
			continue
		}
		for _, h := range measured.Handlers() {
			if h.Role == kind.RoleMethod {
				methods = append(methods, tracing.Method{Kind: h.Kind, Name: h.Name}, tracing.Method{Kind: k.Name(), Name: h.Name})
			}
		}
	}
	return tracing.New(n.cfg.TracerProvider, n.cfg.Node, methods)
}

// invokeTraced is Invoke for an operation that may belong to a trace.
func (n *Node) invokeTraced(ctx context.Context, op *handles.Operation) (err error) {
	info := infoOf(ctx, op)
	if err := info.Err(); err != nil {
		return err
	}
	span, info := n.tracer.Call(ctx, info, op)
	err = tracing.ErrAborted
	defer func() { span.Answered(op.Origin, err) }()
	return n.invokeWithInfo(ctx, op, info)
}

// invokeAllTraced is InvokeAll for operations that belong to a trace.
func (n *Node) invokeAllTraced(ctx context.Context, ops []*handles.Operation) {
	span, info := n.tracer.Batch(ctx, callinfo.From(ctx), len(ops))
	returned := false
	defer func() {
		if returned {
			span.EndBatch(ops)
		} else {
			span.End(tracing.ErrAborted)
		}
	}()
	n.invokeAll(callinfo.With(ctx, info), ops)
	returned = true
}

// Invoke implements server.Backend. It starts no span, because the server has already started one.
func (b backend) Invoke(ctx context.Context, op *handles.Operation) error {
	return b.invokeWithInfo(ctx, op, infoOf(ctx, op))
}
