package codec

import (
	"reflect"

	"google.golang.org/protobuf/proto"
)

// Blank resets one message repeatedly. Blank is faster than the message's own Reset method, which
// makes an atomic write to support reflection. That atomic write costs as much as decoding a few
// fields.
type Blank struct{ of reflect.Value }

// NewBlank returns a Blank that resets m.
func NewBlank(m proto.Message) Blank { return Blank{reflect.ValueOf(m).Elem()} }

// Reset sets the message to its zero value.
func (b Blank) Reset() { b.of.SetZero() }
