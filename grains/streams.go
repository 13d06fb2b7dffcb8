package grains

import (
	"context"

	"github.com/quern-io/quern/failure"
)

// EndStreams is like quern.Node.EndStreams. A task that returns its error is retried, so use a task to end
// the streams of a user whom a handler has logged out or erased.
func (t *TaskTurn) EndStreams(user string) error {
	node, ok := t.attempt.Invoker.(interface {
		EndStreams(ctx context.Context, user string) error
	})
	if !ok {
		return failure.New(failure.Internal, "%s/%s has no node whose streams it could end", t.of, t.Key())
	}
	return node.EndStreams(t, user)
}
