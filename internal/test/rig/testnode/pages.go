package testnode

import (
	"context"

	"github.com/quern-io/quern/handles"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// FewChanges is an invoker whose pages of changes have at most Limit grains, so that a small kind takes several.
type FewChanges struct {
	To    handles.Invoker
	Limit uint32
}

// Invoke implements handles.Invoker.
func (f FewChanges) Invoke(ctx context.Context, op *handles.Operation) error {
	if in, ok := op.Request.(*quernv1.KeyServiceChangesRequest); ok {
		in.Limit = f.Limit
	}
	return f.To.Invoke(ctx, op)
}
