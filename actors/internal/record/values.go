package record

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/codec"
	storev1 "github.com/quern-io/quern/messages/quern/store/v1"
)

// Overhead estimates the bytes that a record costs in addition to its key and value.
const Overhead = 64

// DecodeState calls state.Decode and turns a panic into an error.
func DecodeState(state kind.State, b []byte) (err error) {
	defer func() {
		if reason := recover(); reason != nil {
			err = fmt.Errorf("actors: decode panicked: %v", reason)
		}
	}()
	return state.Decode(b)
}

// DecodeMessage decodes a stored message into m. It clamps times to [kind.MaxDue], because earlier
// releases accepted later times, which can be neither displayed nor imported.
func DecodeMessage(b []byte, m *storev1.MessageRecord) error {
	err := codec.Unmarshal(b, m)
	m.DueAtMs, m.NextAtMs = min(m.GetDueAtMs(), kind.MaxDue), min(m.GetNextAtMs(), kind.MaxDue)
	return err
}

// Recipient returns the grain whose inbox a message in transit is bound for: the message's target,
// or its sender if the target refused the message.
func Recipient(m *storev1.MessageRecord) (kind, key string) {
	if m.GetRefusal() != nil {
		return m.GetFromKind(), m.GetFromKey()
	}
	return m.GetKind(), m.GetKey()
}

// tagBytes is the size of a field's tag. All fields that are encoded by hand have numbers below 16.
const tagBytes = 1

func appendUint(b []byte, field protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(b, field, protowire.VarintType), v)
}

func appendString(b []byte, field protowire.Number, s string) []byte {
	return protowire.AppendString(protowire.AppendTag(b, field, protowire.BytesType), s)
}

func sizeString(s string) int { return tagBytes + protowire.SizeBytes(len(s)) }
