package wire

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// AdoptIdempotencyKey copies the values of [HeaderIdempotencyKey] into the request of a built-in service. A request
// that has its own key, or no field for one, stays as it is, because some clients send the header with every call.
func AdoptIdempotencyKey(request proto.Message, values []string) {
	m := request.ProtoReflect()
	field := m.Descriptor().Fields().ByName("idempotency_key")
	if field != nil && m.Get(field).String() == "" {
		m.Set(field, protoreflect.ValueOfString(strings.Join(values, ",")))
	}
}
