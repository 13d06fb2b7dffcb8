package record

import (
	"crypto/sha256"
	"encoding/binary"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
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
