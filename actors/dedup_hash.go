package actors

import (
	"slices"

	"github.com/quern-io/quern/actors/internal/record"
	"github.com/quern-io/quern/internal/kind"
)

// hash returns the hash of an operation's request.
func (r *Runtime) hash(op *Operation, index int, steps []Step) (kind.Hash, error) {
	if hasher := r.kinds[index].hasher; hasher != nil {
		return hasher.Hash(op.Command)
	}
	if slices.ContainsFunc(steps, isCall) {
		return r.kinds.hashSteps(steps)
	}
	return record.HashRequest(op.Method, op.Command)
}
