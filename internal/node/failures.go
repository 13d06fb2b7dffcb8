package node

import (
	"context"
	"errors"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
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
		e.countError(op.Method, err)
	}
	return err
}

// InvokeAll is like Node.InvokeAll, but counts the failures.
func (e Embedded) InvokeAll(ctx context.Context, ops []*handles.Operation) {
	e.Node.InvokeAll(ctx, ops)
	for _, op := range ops {
		if op.Err != nil {
			e.countError(op.Method, op.Err)
		}
	}
}

func (e Embedded) countError(m *handles.Method, err error) {
	if why, ok := errors.AsType[*failure.Error](err); ok {
		e.countFailure(m, why.Reason)
	}
}
