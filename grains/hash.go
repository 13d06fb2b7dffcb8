package grains

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// Stored results contain the hashes of their requests, so the encodings in this file must not
// change.

// Hash implements kind.Hasher. A request has the same hash whether it arrives as JSON, as protobuf
// or as a Go value, and under either name of a renamed kind.
func (m *machine) Hash(request proto.Message) (hash kind.Hash, err error) {
	q := encodedCommand(request)
	var released, exact []byte
	switch h := m.find(q.GetMethod()); {
	case h != nil:
		if released, exact, err = h.canonical(q); err != nil {
			return hash, err
		}
	case isBuiltInWrite(q.GetMethod()):
		released = bytes.TrimSpace(q.GetRequest())
	default:
		return hash, m.unknownMethod(request)
	}
	sum := func(form []byte) uint64 {
		digest := sha256.Sum256(append([]byte(string(m.stored)+"/"+q.GetMethod()+"\x00"), form...))
		return binary.BigEndian.Uint64(digest[:])
	}
	if hash.Released = sum(released); exact != nil {
		hash.Exact = sum(exact)
	}
	return hash, nil
}

// canonical returns the encodings of a request from which the two fields of a kind.Hash are
// computed. A protobuf message needs only the first encoding.
func (m *method) canonical(q *command) (released, exact []byte, err error) {
	in, _, err := m.decode(q, nil)
	if err != nil {
		return nil, nil, err
	}
	if m.request.message {
		released, err = m.request.append(nil, in, asProto)
	} else if exact, err = m.request.plan.AppendCanonical(nil, in); err == nil {
		if released, err = pruned(m.request.box(in)); err != nil { // older releases could not encode this value, because its marshaler needs a pointer
			released, err = exact, nil
		}
	}
	if err != nil {
		return nil, nil, failure.Wrap(err, failure.InvalidField, "cannot encode the request of %s: %v", m, err)
	}
	return released, exact, nil
}

// pruned returns the JSON encoding of v without the members that are null, empty or zero. pruned
// treats map entries and struct fields alike.
func pruned(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("grains: encode JSON: %w", err)
	}
	decoder := json.NewDecoder(bytes.NewReader(b))
	decoder.UseNumber()
	var tree any
	if err := decoder.Decode(&tree); err != nil {
		return nil, fmt.Errorf("grains: decode JSON: %w", err)
	}
	prune(tree)
	var out bytes.Buffer
	encoder := json.NewEncoder(&out)
	encoder.SetEscapeHTML(false)
	err = encoder.Encode(tree)
	return bytes.TrimSpace(out.Bytes()), err
}

// prune removes the object members that are null, empty or zero, the innermost first.
func prune(v any) {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			prune(member)
			if isBlankJSON(member) {
				delete(v, name)
			}
		}
	case []any:
		for _, element := range v {
			prune(element)
		}
	}
}

// isBlankJSON reports whether a decoded JSON value is null, false, 0 or empty.
func isBlankJSON(value any) bool {
	switch v := value.(type) {
	case map[string]any:
		return len(v) == 0
	case []any:
		return len(v) == 0
	default:
		return v == nil || v == false || v == "" || v == json.Number("0")
	}
}
