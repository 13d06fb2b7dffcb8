package node

import (
	"context"
	"errors"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// A failed call counts where its caller gets the error: in the server, or in [Embedded]. The attempts within Quern do not count.

// countFailure implements server.Config.Failed.
func (n *Node) countFailure(m *handles.Method, reason failure.Reason) {
	if r := n.running.Load(); r != nil {
		r.CountFailure(m, reason)
	}
}

// Embedded is a node as the program in its process calls it.
type Embedded struct{ *Node }

// Invoke is like Node.Invoke, but counts a failure.
func (e Embedded) Invoke(ctx context.Context, op *handles.Operation) error {
	err := e.Node.Invoke(ctx, op)
	if err != nil {
		e.countError(op, err)
	}
	return err
}

// InvokeAll is like Node.InvokeAll, but counts the failures.
func (e Embedded) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	e.Node.InvokeAll(ctx, ops)
	for _, op := range ops {
		if op.Err != nil {
			e.countError(op, op.Err)
		}
	}
}

func (e Embedded) countError(op *handles.Operation, err error) {
	why, ok := errors.AsType[*failure.Error](err)
	switch {
	case !ok:
	case why.Reason == failure.DeadlineExceeded && invoke.IsSlow(op.Method, op.Request, e.waits()): // only a call that may wait is expected to reach its deadline
		e.countFailure(invoke.GrainWrite, why.Reason)
	default:
		e.countFailure(op.Method, why.Reason)
	}
}
