package wire

import (
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/values/codec"
)

// appendTag appends a one-byte tag.
func appendTag(b []byte, field protowire.Number, typ protowire.Type) []byte {
	return append(b, byte(field)<<3|byte(typ))
}

// appendUint appends a varint field. A zero value is omitted, as protobuf does for fields with
// implicit presence.
func appendUint(b []byte, field protowire.Number, v uint64) []byte {
	if v == 0 {
		return b
	}
	tag := byte(field)<<3 | byte(protowire.VarintType)
	switch { // most numbers are small
	case v < 1<<7:
		return append(b, tag, byte(v))
	case v < 1<<14:
		return append(b, tag, byte(v)|1<<7, byte(v>>7))
	}
	return protowire.AppendVarint(append(b, tag), v)
}

func appendBytes[T string | []byte](b []byte, field protowire.Number, v T) []byte {
	if len(v) == 0 {
		return b
	}
	b = appendTag(b, field, protowire.BytesType)
	return append(protowire.AppendVarint(b, uint64(len(v))), v...)
}

// begin starts a nested message whose length is not known yet.
func begin(b []byte, field protowire.Number) (_ []byte, start int) {
	b = append(appendTag(b, field, protowire.BytesType), 0)
	return b, len(b)
}

// end finishes a nested message by writing the message's length. Only one byte was reserved for
// the length when the message was started, so the contents are shifted if the length needs more
// bytes.
func end(b []byte, start int) []byte {
	n := len(b) - start
	if n < 1<<7 {
		b[start-1] = byte(n)
		return b
	}
	return endAhead(b, start, 0)
}

func endAhead(b []byte, start, more int) []byte {
	n := len(b) - start
	size := uint64(n + more)
	if width := protowire.SizeVarint(size); width > 1 {
		b = append(b, make([]byte, width-1)...)
		copy(b[start+width-1:], b[start:start+n])
	}
	protowire.AppendVarint(b[:start-1], size)
	return b
}

// appendMessage appends a nested message of any type.
func appendMessage(b []byte, field protowire.Number, m proto.Message) ([]byte, error) {
	whole, start := begin(b, field)
	whole, err := codec.Append(whole, m)
	if err != nil {
		return b, err
	}
	return end(whole, start), nil
}
