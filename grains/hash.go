package grains

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"sync"
	"unsafe"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/packed"
)

// Stored results contain the hashes of their requests, so the encodings in this file must not
// change.

// Hash implements kind.Hasher. A request has the same hash whether it arrives as JSON, as protobuf
// or as a Go value, and under either name of a renamed kind.
func (m *machine) Hash(request proto.Message) (hash kind.Hash, err error) {
	q := plainCommand(request)
	buffer, _ := hashBuffers.Get().(*hashBuffer)
	defer hashBuffers.Put(buffer)
	prefix := append(append(buffer.text[:0], m.stored...), '/')
	prefix = append(append(prefix, q.GetMethod()...), 0)
	switch h := m.find(q.GetMethod()); {
	case h != nil:
		return h.hash(prefix, request, &buffer.request)
	case isBuiltInWrite(q.GetMethod()):
		text := bytes.TrimSpace(encodedCommand(request).GetRequest())
		return kind.Hash{Released: digest(append(prefix, text...))}, nil
	default:
		return hash, m.unknownMethod(request)
	}
}

// hashBuffer is the working memory of Hash.
type hashBuffer struct {
	request room
	text    [4000]byte // enough for most requests
}

var hashBuffers = sync.Pool{New: func() any { return new(hashBuffer) }}

// hash returns the hash of a prefix and a request. It appends to the prefix.
func (m *method) hash(prefix []byte, request proto.Message, into *room) (hash kind.Hash, err error) {
	in := m.handedRequest(request)
	if in == nil {
		if in, _, err = m.decode(encodedCommand(request), into); err != nil {
			return hash, err
		}
	}
	if hash, err = m.request.hash(prefix, in); err != nil {
		return kind.Hash{}, failure.Wrap(err, failure.InvalidField, "cannot encode the request of %s: %v", m, err)
	}
	return hash, nil
}

// hash is like method.hash, for the value at an address. A protobuf message needs no exact hash.
func (c *coder) hash(prefix []byte, in unsafe.Pointer) (kind.Hash, error) {
	if c.message {
		text, err := c.append(prefix, in, asProto)
		if err != nil {
			return kind.Hash{}, err
		}
		hash := kind.Hash{Released: digest(text)}
		if normal, found := packed.Normalize(text[len(prefix):]); found {
			hash.Normal = digest(append(prefix, normal...))
		}
		return hash, nil
	}
	text, forms, err := c.plan.AppendCanonical(prefix, in)
	if err != nil {
		return kind.Hash{}, err
	}
	exact := digest(text)
	hash := kind.Hash{Released: exact, Exact: exact}
	if !forms.Pruned {
		// After an error, older releases cannot have stored a hash of this value.
		if text, err := c.plan.AppendPruned(prefix, in); err == nil {
			hash.Released = digest(text)
		}
	}
	if forms.Varies {
		hash.Normal = exact
	}
	if !forms.Normal {
		if text, err := c.plan.AppendNormal(prefix, in); err == nil { // in UTC, a time may be out of range
			hash.Normal = digest(text)
		}
	}
	return hash, nil
}

func digest(text []byte) uint64 {
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])
}
