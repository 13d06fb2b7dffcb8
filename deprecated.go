package quern

import (
	"context"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/node"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file holds engine methods that earlier releases exported. They remain for compatibility.

// wholeEngine returns a node's engine with the methods that [engine] leaves out. It is not a method,
// because the compiler would follow its signature.
func wholeEngine(n *Node) *node.Node {
	return n.engine.(*node.Node) //nolint:errcheck // Open stores no other type
}

// Submit starts an operation and reports its result to done.
//
// Deprecated: use [Node.Invoke].
func (n *Node) Submit(op *handles.Operation, deadline time.Time, done handles.Completer) {
	wholeEngine(n).Submit(op, deadline, done)
}

// SubmitWait is like Submit, for a method that may block. Calling cancel abandons the wait.
//
// Deprecated: use [Node.Invoke].
func (n *Node) SubmitWait(op *handles.Operation, deadline time.Time, done handles.Completer) (cancel func(final bool)) {
	return wholeEngine(n).SubmitWait(op, deadline, done)
}

// SubmitList starts a list of operations in order.
//
// Deprecated: use [Node.InvokeAll].
func (n *Node) SubmitList(first *handles.Submission) {
	for s := first; s != nil; {
		next := s.Next // s may be reused once it is submitted
		wholeEngine(n).Submit(&s.Op, s.Deadline, s.Done)
		s = next
	}
}

// EndWaits fails all waiting operations with STOPPING.
//
// Deprecated: use [Node.Close].
func (n *Node) EndWaits() { wholeEngine(n).EndWaits() }

// OpenSession opens a session on a shard.
//
// Deprecated: clients manage their sessions automatically.
func (n *Node) OpenSession(shard uint32, done func(id string, epoch uint64, err error)) {
	wholeEngine(n).OpenSession(shard, done)
}

// CloseSession closes a session on a shard.
//
// Deprecated: clients manage their sessions automatically.
func (n *Node) CloseSession(shard uint32, id string, done func(epoch uint64, err error)) {
	wholeEngine(n).CloseSession(shard, id, done)
}

// Routes returns the owner of each shard.
//
// Deprecated: use [Node.Where].
func (n *Node) Routes(ctx context.Context, version uint64) (*quernv1.ClusterServiceRoutesResponse, error) {
	return wholeEngine(n).Routes(ctx, version)
}

// Direct always returns nil.
//
// Deprecated: use [Node.Invoke].
func (*Node) Direct() handles.Direct { return nil }

// SubmitAdds always fails with UNKNOWN_METHOD.
//
// Deprecated: use [handles.AddMany].
func (*Node) SubmitAdds(a *handles.Adds) {
	a.Done.Completed(0, failure.New(failure.UnknownMethod, "SubmitAdds is no longer supported; use handles.AddMany"))
}
