package actors

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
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
	return hashRequest(op.Method, op.Command)
}

// hashRequest returns the hash that distinguishes a retry from a different request with the same
// idempotency key.
func hashRequest(method string, command proto.Message) (kind.Hash, error) {
	b := append(make([]byte, 0, 128), method...)
	b, err := (proto.MarshalOptions{Deterministic: true}).MarshalAppend(append(b, 0), command)
	if err != nil {
		return kind.Hash{}, failure.Wrap(err, failure.InvalidField, "cannot encode the request")
	}
	sum := sha256.Sum256(b)
	return kind.Hash{Released: binary.BigEndian.Uint64(sum[:8])}, nil
}
