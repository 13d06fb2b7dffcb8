package record

import (
	"crypto/sha256"
	"encoding/binary"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// HashRequest returns the hash that distinguishes a retry from a different request with the same
// idempotency key. Results store it.
func HashRequest(method string, command proto.Message) (kind.Hash, error) {
	b := append(make([]byte, 0, 128), method...)
	b, err := (proto.MarshalOptions{Deterministic: true}).MarshalAppend(append(b, 0), command)
	if err != nil {
		return kind.Hash{}, failure.Wrap(err, failure.InvalidField, "cannot encode the request")
	}
	sum := sha256.Sum256(b)
	return kind.Hash{Released: binary.BigEndian.Uint64(sum[:8])}, nil
}

// HashGuarded is like HashRequest for a request that may have fencing tokens. It also matches the repeats that have
// other tokens.
func HashGuarded(method string, command proto.Message) (kind.Hash, error) {
	hash, err := HashRequest(method, command)
	if err != nil {
		return hash, err
	}
	bare := proto.Clone(command)
	if !invoke.ClearTokens(bare) {
		return hash, nil
	}
	normal, err := HashRequest(method, bare)
	hash.Normal = normal.Released
	return hash, err
}
