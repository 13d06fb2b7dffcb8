package grains

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"slices"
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
func (m *machine) Hash(request proto.Message) (kind.Hash, error) { return m.hash(request, nil) }

// HashForTurn implements kind.Hasher.
func (m *machine) HashForTurn(request proto.Message) (hash kind.Hash, decoded kind.Request, err error) {
	hash, err = m.hash(request, &decoded)
	return hash, decoded, err
}

// hash may set the decoded request, unless that argument is nil.
func (m *machine) hash(request proto.Message, decoded *kind.Request) (hash kind.Hash, err error) {
	q := plainCommand(request)
	buffer, _ := hashBuffers.Get().(*hashBuffer)
	defer hashBuffers.Put(buffer)
	prefix := append(append(buffer.textFor(q), m.stored...), '/')
	prefix = append(append(prefix, q.GetMethod()...), 0)
	switch h := m.find(q.GetMethod()); {
	case h != nil:
		return h.hash(prefix, request, &buffer.request, decoded)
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
	text    []byte
}

// textFor returns an empty buffer in which the encoding of a command's request probably fits.
func (b *hashBuffer) textFor(q *command) []byte {
	const usualText, maxText = 4 << 10, 256 << 10
	b.text = slices.Grow(b.text, min(usualText+2*len(q.GetRequest()), maxText))
	return b.text
}

var hashBuffers = sync.Pool{New: func() any { return new(hashBuffer) }}

// hash returns the hash of a prefix and a request. It appends to the prefix.
func (m *method) hash(prefix []byte, request proto.Message, into *room, decoded *kind.Request) (hash kind.Hash, err error) {
	in := m.handedRequest(request)
	if in == nil && decoded != nil {
		in, *decoded = m.decodeForTurn(encodedCommand(request))
	}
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
	exact, normal, isPruned, err := c.identify(prefix, in)
	if err != nil || c.message {
		return kind.Hash{Released: exact, Normal: normal}, err
	}
	hash := kind.Hash{Released: exact, Exact: exact, Normal: normal}
	if !isPruned {
		// After an error, older releases cannot have stored a hash of this value.
		if text, err := c.plan.AppendPruned(prefix, in); err == nil {
			hash.Released = digest(text)
		}
	}
	return hash, nil
}

// identify decides which requests are the same, for idempotency keys, periodic reminders, runs and jobs. It returns
// the hash of a prefix and a value, and the one of kind.Hash.Normal. For isPruned, see plan.Forms.
func (c *coder) identify(prefix []byte, in unsafe.Pointer) (exact, normal uint64, isPruned bool, err error) {
	if c.message {
		text, err := c.appendHashed(prefix, in)
		if err != nil {
			return 0, 0, false, err
		}
		exact = digest(text)
		if repacked, found := packed.Normalize(text[len(prefix):]); found {
			normal = digest(append(prefix, repacked...))
		}
		return exact, normal, false, nil
	}
	text, forms, err := c.plan.AppendCanonical(prefix, in)
	if err != nil {
		return 0, 0, false, err
	}
	exact = digest(text)
	if forms.Varies {
		normal = exact
	}
	if !forms.Normal {
		if text, err := c.plan.AppendNormal(text[:len(prefix)], in); err == nil { // in UTC, a time may be out of range
			normal = digest(text)
		}
	}
	return exact, normal, forms.Pruned, nil
}

// appendHashed is like coder.append, for the hash of a protobuf message.
func (c *coder) appendHashed(b []byte, at unsafe.Pointer) ([]byte, error) {
	if at == nil || c.generated != nil { // it has no oneof
		return c.append(b, at, asProto)
	}
	b, err := c.plan.AppendHashedMessage(b, at)
	return b, describeInvalid(err)
}

func digest(text []byte) uint64 {
	sum := sha256.Sum256(text)
	return binary.BigEndian.Uint64(sum[:])
}
