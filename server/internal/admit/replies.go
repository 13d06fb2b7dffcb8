package admit

import (
	"context"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
	"github.com/quern-io/quern/server/internal/listen"
)

// ReplyCopies is the memory that a reply takes for each of its bytes, if both the reply and its encoding are kept.
const ReplyCopies = 2

// OnlyReads reports whether a method is known to change nothing, so that its reply may be refused after it has run.
// The commands of operators do not set Method.Write, whatever they do.
func OnlyReads(m *handles.Method) bool {
	switch m.Kind {
	case invoke.KindCounter, invoke.KindMap, invoke.KindLock, invoke.KindGrain, invoke.KindKey, invoke.KindTransfer:
		return !m.Write
	default:
		return false
	}
}

// ReadsOnly is like OnlyReads for a command, which a client may send as a write although its method is a read.
func (c *Control) ReadsOnly(in *quernv1.GrainCommand) bool {
	return c.Reads != nil && c.Reads(in.GetKind(), in.GetMethod())
}

// Polls is the invoker of one watcher or follower. It counts each update against the memory until the next poll, which
// follows once the update has been sent. If an update has no room, its poll fails with OVERLOADED, and is repeated later.
type Polls struct {
	to      handles.Invoker
	outflow *listen.Outflow
	held    int64
}

// NewPolls returns the invoker for the watch that has the context ctx. The caller must call Release at the end.
func NewPolls(ctx context.Context, to handles.Invoker) *Polls {
	return &Polls{to: to, outflow: listen.OutflowOf(ctx)}
}

// Invoke implements handles.Invoker.
func (p *Polls) Invoke(ctx context.Context, op *handles.Operation) error {
	p.Release()
	if err := p.to.Invoke(ctx, op); err != nil {
		return err
	}
	out, _ := op.Reply.(*quernv1.GrainServicePollResponse)
	if len(out.GetReply()) <= listen.LargeReply {
		return nil
	}
	var refused *failure.Error
	p.held, refused = p.outflow.Reserve(ReplyCopies * len(out.GetReply()))
	if refused != nil {
		return refused
	}
	return nil
}

// Release frees the memory of the last update.
func (p *Polls) Release() {
	p.outflow.Release(p.held)
	p.held = 0
}
