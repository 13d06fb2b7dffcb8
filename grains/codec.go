package grains

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/internal/codec"
	"github.com/quern-io/quern/internal/flat"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// The forms of a kind's messages.
const (
	asProto = quernv1.Encoding_ENCODING_PROTO
	asJSON  = quernv1.Encoding_ENCODING_JSON
)

var (
	errNotUTF8  = errors.New("it has text that is not UTF-8")
	errNotJSON  = errors.New("it is a Go type, which has no protobuf form; use JSON")
	errEncoding = errors.New("its encoding is none of those that there are")
)

// appendMessage appends a message in its protobuf form, equal ones alike.
func appendMessage(b []byte, m proto.Message) ([]byte, error) {
	return proto.MarshalOptions{Deterministic: true}.MarshalAppend(b, m) //nolint:wrapcheck // the caller says of what
}

// appendMessageJSON appends a message as ProtoJSON, without the white space that
// protojson puts in at random.
func appendMessageJSON(b []byte, m proto.Message) ([]byte, error) {
	raw, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(m)
	if err != nil {
		return nil, err //nolint:wrapcheck // as above
	}
	out := bytes.NewBuffer(b)
	err = json.Compact(out, raw)
	return out.Bytes(), err //nolint:wrapcheck // as above
}

func decodeMessageJSON(b []byte, m proto.Message, strict bool) error {
	if len(bytes.TrimSpace(b)) == 0 {
		proto.Reset(m)
		return nil
	}
	return protojson.UnmarshalOptions{DiscardUnknown: !strict}.Unmarshal(b, m) //nolint:wrapcheck // as above
}

// notText is how encoding/json writes bytes that are not UTF-8.
var notText = []byte(`\ufffd`)

// appendJSON appends a Go value as JSON. It refuses text that would come back as
// another one.
func appendJSON(b []byte, v any) ([]byte, error) {
	out := bytes.NewBuffer(b)
	encoder := json.NewEncoder(out)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		return nil, err //nolint:wrapcheck // as above
	}
	whole := out.Bytes()
	whole = whole[:len(whole)-1] // the encoder ends with a line
	for rest := whole[len(b):]; ; {
		at := bytes.Index(rest, notText)
		if at < 0 {
			return whole, nil
		}
		if slashes := at - len(bytes.TrimRight(rest[:at], `\`)); slashes%2 == 0 {
			return nil, errNotUTF8
		}
		rest = rest[at+len(notText):]
	}
}

// decodeJSON replaces a Go value. Nothing is an empty one.
func decodeJSON(b []byte, v any, strict bool) error {
	b = bytes.TrimSpace(b)
	switch {
	case len(b) == 0:
		return nil
	case !utf8.Valid(b):
		return errNotUTF8
	case !strict:
		return json.Unmarshal(b, v) //nolint:wrapcheck // as above
	}
	decoder := json.NewDecoder(bytes.NewReader(b))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(v); err != nil {
		return err //nolint:wrapcheck // as above
	}
	if rest := bytes.TrimSpace(b[decoder.InputOffset():]); len(rest) > 0 {
		return fmt.Errorf("%q follows the JSON value", rest[:min(len(rest), 20)])
	}
	return nil
}

// coder encodes and decodes the requests, or the replies, of a method.
type coder[T any] struct {
	// message makes an empty message; nil where T is none.
	message func() T
	// layout is that of a flat message that vtprotobuf was run on, else nil. Such
	// code does not look whether text is UTF-8.
	layout *flat.Layout
}

// ownCodec has the methods that vtprotobuf generates for a message.
type ownCodec interface {
	SizeVT() int
	UnmarshalVT(b []byte) error
}

func newCoder[T any]() coder[T] {
	var none T
	if _, ok := any(none).(proto.Message); !ok {
		return coder[T]{}
	}
	of := reflect.TypeFor[T]().Elem()
	c := coder[T]{message: func() T { return reflect.New(of).Interface().(T) }} //nolint:errcheck,forcetypeassert // by construction
	if _, ok := any(none).(ownCodec); ok {
		c.layout = flat.Of(of)
	}
	return c
}

// own is the form that is not named where a kind's messages have it.
func own(messages bool) quernv1.Encoding {
	if messages {
		return asProto
	}
	return asJSON
}

// form returns how to write, or why that cannot be.
func form(messages bool, asked quernv1.Encoding) (quernv1.Encoding, error) {
	switch asked {
	case quernv1.Encoding_ENCODING_UNSPECIFIED:
		return own(messages), nil
	case asJSON:
		return asJSON, nil
	case asProto:
		if !messages {
			return 0, errNotJSON
		}
		return asProto, nil
	default:
		return 0, errEncoding
	}
}

func (c coder[T]) append(b []byte, v T, as quernv1.Encoding) ([]byte, error) {
	if c.message == nil {
		return appendJSON(b, v)
	}
	m, _ := any(v).(proto.Message)
	if reflect.ValueOf(v).IsNil() {
		m, _ = any(c.message()).(proto.Message)
	}
	switch {
	case as == asJSON:
		return appendMessageJSON(b, m)
	case c.layout == nil:
		return appendMessage(b, m)
	}
	if err := c.check(v); err != nil {
		return b, err
	}
	return codec.Append(b, m) //nolint:wrapcheck // the caller says of what
}

// check looks for text that is not UTF-8.
func (c coder[T]) check(v T) error {
	if p := pointer(&v); p != nil {
		return mistake(c.layout.Check(p, false))
	}
	return nil
}

func (c coder[T]) decode(b []byte, as quernv1.Encoding, strict bool) (T, error) {
	if c.message == nil {
		var v T // goes to the heap, so that messages have their own
		err := decodeJSON(b, &v, strict)
		return v, err
	}
	v := c.message()
	return v, c.decodeInto(b, v, as, strict)
}

func (c coder[T]) reset(v T) {
	if m, ok := any(v).(proto.Message); ok {
		proto.Reset(m)
	}
}

// decodeInto decodes into an empty message.
func (c coder[T]) decodeInto(b []byte, v T, as quernv1.Encoding, strict bool) error {
	m, _ := any(v).(proto.Message)
	switch {
	case as == asJSON:
		return decodeMessageJSON(b, m, strict)
	case c.layout == nil:
		return proto.Unmarshal(b, m) //nolint:wrapcheck // as above
	}
	of, _ := any(v).(ownCodec)
	if err := of.UnmarshalVT(b); err != nil {
		return err //nolint:wrapcheck // as above
	}
	return c.check(v)
}

// canonical is the form by which requests are told apart: that of a message, or
// JSON without members that are null, empty or zero, so that a field that was
// added later changes nothing.
func (c coder[T]) canonical(v T) ([]byte, error) {
	b, err := c.append(nil, v, own(c.message != nil))
	if err != nil || c.message != nil {
		return b, err
	}
	decoder := json.NewDecoder(bytes.NewReader(b))
	decoder.UseNumber()
	var tree any
	if err := decoder.Decode(&tree); err != nil {
		return nil, fmt.Errorf("grains: read JSON again: %w", err)
	}
	tree, _ = prune(tree)
	return appendJSON(nil, tree)
}

// prune removes the members of objects that say nothing, and reports whether
// anything is left.
func prune(v any) (any, bool) {
	switch v := v.(type) {
	case map[string]any:
		for name, member := range v {
			if pruned, left := prune(member); left {
				v[name] = pruned
			} else {
				delete(v, name)
			}
		}
		return v, len(v) > 0
	case []any:
		for i := range v {
			v[i], _ = prune(v[i])
		}
		return v, len(v) > 0
	case json.Number:
		return v, v != "0"
	default:
		return v, v != nil && v != "" && v != false
	}
}
