package routing

import (
	"errors"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/op"
)

// forward sends the commands at the given places to the link's node as one batch. If it returns
// false, it has done nothing.
func (*link) forward(*op.Commands, []uint32) bool { return false }

// Batch implements wire.ResponseVisitor.
func (*link) Batch([]byte) error { return errors.New("unexpected reply to a batch") }

// elsewhere reports whether e means that the operation should be retried on another node.
func elsewhere(e *failure.Error) bool {
	return e.Reason == failure.NotOwner || e.Reason == failure.Moving || e.Reason == failure.Stopping
}

// errLost returns the error for a write that was sent on a link that then failed.
func (t *task) errLost() *failure.Error {
	return failure.New(failure.OutcomeUnknown, "lost the connection to the owner of shard %d; the operation may have been applied", t.shard)
}
