package wire

import (
	"regexp"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/quern-io/quern/failure"
)

// generatedKey matches the header that the JavaScript module adds to every request, even if its body has a key.
var generatedKey = regexp.MustCompile(`^[0-9a-f]{32}$`)

// AdoptIdempotencyKey copies the values of [HeaderIdempotencyKey] into the request of a built-in service. It fails if
// the request has another key. A request without such a field, like that of a read, stays as it is, because
// some clients send the header with every call.
func AdoptIdempotencyKey(request proto.Message, values []string) *failure.Error {
	header := strings.Join(values, ",")
	m := request.ProtoReflect()
	field := m.Descriptor().Fields().ByName("idempotency_key")
	if header == "" || field == nil {
		return nil
	}
	own := m.Get(field).String()
	if own == "" {
		m.Set(field, protoreflect.ValueOfString(header))
		return nil
	}
	if own != header && !generatedKey.MatchString(header) {
		return failure.New(failure.InvalidField,
			"the header Idempotency-Key is %.140q, but the field idempotencyKey is %.140q; set only one", header, own)
	}
	return nil
}
