// Package packed compares encoded protobuf messages that contain an Any.
//
// A deterministic encoding leaves the bytes inside an Any as they are, and anypb.New writes the entries of a map in a
// random order. So equal requests can have different encodings. The engine often has a request without its type, and
// therefore recognizes an Any by its form: the URL of a type that the program links, and a valid message of that type.
package packed

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// The fields of google.protobuf.Any.
const fieldURL, fieldValue = 1, 2

// maxDepth limits the work for one message. Anything that is nested deeper stays as it is.
const maxDepth = 64

// Normalize returns an encoded message with a deterministic encoding inside each Any, and reports whether it has found
// one. The result is only for comparisons. Stored hashes depend on it.
func Normalize(message []byte) (_ []byte, found bool) {
	if !mayHaveAny(message) {
		return message, false
	}
	return normalize(message, maxDepth)
}

// mayHaveAny reports whether the bytes have the end of a URL, which is a slash and a name, and then the tag of a value.
func mayHaveAny(b []byte) bool {
	const tag, more = fieldValue<<3 | byte(protowire.BytesType), 0x80
	for {
		_, name, found := bytes.Cut(b, []byte("/"))
		if !found {
			return false
		}
		b = bytes.TrimLeftFunc(name, inName)
		if len(b) > 0 && len(b) < len(name) && b[0]&^more == tag {
			return true
		}
	}
}

func inName(c rune) bool {
	return 'a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || c == '_' || c == '.'
}

// Equal reports whether two encoded messages differ at most in how their values of Any were packed.
func Equal(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	a, _ = Normalize(a)
	b, _ = Normalize(b)
	return bytes.Equal(a, b)
}

// normalize implements Normalize. It returns bytes that are no message unchanged.
func normalize(message []byte, depth int) (_ []byte, found bool) {
	if depth == 0 {
		return message, false
	}
	if url, value, ok := repack(message); ok {
		value, _ = normalize(value, depth-1)
		return appendField(appendField(nil, fieldURL, url), fieldValue, value), true
	}
	var out []byte
	copied := 0 // out stands for message[:copied]
	for at := 0; at < len(message); {
		number, value, n := consumeField(message[at:])
		if n < 0 {
			return message, false
		}
		if value, ok := normalize(value, depth-1); ok {
			out = appendField(append(out, message[copied:at]...), number, value)
			copied = at + n
		}
		at += n
	}
	if out == nil {
		return message, false
	}
	return append(out, message[copied:]...), true
}

// repack returns the URL of an Any, and the deterministic encoding of its value. ok is false for any other message.
func repack(message []byte) (url, value []byte, ok bool) {
	number, url, n := consumeField(message)
	if number != fieldURL || bytes.IndexByte(url, '/') < 0 {
		return nil, nil, false
	}
	number, value, rest := consumeField(message[n:])
	if number != fieldValue || len(value) == 0 || n+rest != len(message) {
		return nil, nil, false
	}
	of, err := protoregistry.GlobalTypes.FindMessageByURL(string(url))
	if err != nil {
		return nil, nil, false
	}
	m := of.New().Interface()
	if err := (proto.UnmarshalOptions{AllowPartial: true}).Unmarshal(value, m); err != nil {
		return nil, nil, false
	}
	value, err = proto.MarshalOptions{AllowPartial: true, Deterministic: true}.Marshal(m)
	return url, value, err == nil
}

// consumeField returns the number and the size of the first field, and its value if that is length-delimited. The size is
// negative if the field is malformed. Each tag of a group counts as a field, so that the group's own fields follow.
func consumeField(b []byte) (_ protowire.Number, value []byte, size int) {
	number, form, tag := protowire.ConsumeTag(b)
	switch {
	case tag < 0:
		return 0, nil, tag
	case form == protowire.BytesType:
		value, size = protowire.ConsumeBytes(b[tag:])
	case form != protowire.StartGroupType && form != protowire.EndGroupType:
		size = protowire.ConsumeFieldValue(number, form, b[tag:])
	}
	if size < 0 {
		return 0, nil, size
	}
	return number, value, tag + size
}

func appendField(b []byte, number protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, number, protowire.BytesType), value)
}
