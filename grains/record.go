package grains

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/plan"
)

// The field numbers of quern.store.v1.GrainState.
const (
	fieldVersion = protowire.Number(1)
	fieldType    = protowire.Number(2)
	fieldState   = protowire.Number(3)
)

// vacantMark begins the record of a vacant grain. It spells out the default of GrainState.type, which the real type
// overrides, so a reader that does not know the mark sees an ordinary record.
const vacantMark = "\x15\x00\x00\x00\x00"

// typeHash returns the hash that identifies a protobuf state type; see GrainState.type.
func typeHash(name protoreflect.FullName) uint32 {
	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint32(sum[:])
}

// storedAs describes the encoding of a value, given the hash of its type. It names a message type
// that is linked into this program.
func storedAs(hash uint32) string {
	if hash == 0 {
		return "JSON"
	}
	name := "another type"
	protoregistry.GlobalTypes.RangeMessages(func(t protoreflect.MessageType) bool {
		if typeHash(t.Descriptor().FullName()) == hash {
			name = "a " + string(t.Descriptor().FullName())
			return false
		}
		return true
	})
	return name
}

// Append implements kind.State. A grain that does not exist has no record.
func (s *state) Append(b []byte) ([]byte, error) {
	m := s.sharedState
	switch r := s.undecoded(); {
	case r.record != nil:
		return append(b, r.record...), nil
	case r.unreadable != nil:
		return nil, r.unreadable
	case s.Absent():
		return b, nil
	case !s.checked(): // the grain is being stored without a change, for example with a stored result
		_, err := m.form.plan.Check(s.value())
		if err != nil && s.empty() { // see sharedState.check
			return b, nil
		}
		if err != nil {
			return nil, fmt.Errorf("the state has %w", err)
		}
	}
	if s.vacant() {
		b = append(b, vacantMark...)
	}
	b = protowire.AppendVarint(protowire.AppendTag(b, fieldVersion, protowire.VarintType), uint64(m.states.version))
	if m.form.typ != 0 {
		b = protowire.AppendFixed32(protowire.AppendTag(b, fieldType, protowire.Fixed32Type), m.form.typ)
	}
	b = protowire.AppendTag(b, fieldState, protowire.BytesType)
	// The length precedes the state. Reserve room for the length by encoding the estimated size,
	// which usually takes as many bytes as the actual size.
	var length [binary.MaxVarintLen64]byte
	start, room := len(b), protowire.SizeVarint(uint64(s.Size()))
	b, _, err := s.write(append(b, length[:room]...))
	if err != nil {
		return nil, fmt.Errorf("the state has %w", err)
	}
	size := len(b) - start - room
	if s.meta != nil {
		s.meta.measured(size)
	}
	b = slices.Replace(b, start, start+room, protowire.AppendVarint(length[:0], uint64(size))...)
	return kind.AppendUint(b, kind.FieldExpires, uint64(s.Due())), nil
}

// write appends the encoded state without its envelope. It also returns the unknown members that
// were written.
func (s *state) write(b []byte) (_ []byte, unknown *plan.Unknown, err error) {
	form, start := &s.sharedState.form, len(b)
	if form.message {
		b, err = form.plan.AppendMessage(b, s.value())
		return b, nil, err
	}
	if b, err = form.plan.AppendJSON(b, s.value()); err != nil {
		return nil, nil, err
	}
	b, unknown = s.undecoded().unknown.Merge(b, start)
	return b, unknown, nil
}

// empty reports whether the state holds no data.
func (s *state) empty() bool {
	if s.sharedState.form.message {
		// proto.Size would follow a cycle until the stack overflows.
		m := s.message().ProtoReflect()
		empty := len(m.GetUnknown()) == 0
		m.Range(func(protoreflect.FieldDescriptor, protoreflect.Value) bool {
			empty = false
			return false
		})
		return empty
	}
	return s.undecoded().unknown == nil && plan.Empty(s.reflectValue())
}
