package codec

import (
	"google.golang.org/protobuf/proto"

	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// Request decodes successive requests of one method into a single reused message.
type Request struct {
	Message proto.Message
	blank   Blank
	// These are optional interfaces of Message. Each is nil if Message does not implement it.
	generated interface{ UnmarshalVTUnsafe(b []byte) error }
	keyed     interface{ GetKey() string }
	once      interface{ GetIdempotencyKey() string }
	guarded   interface{ GetGuard() *quernv1.Guard }
	command   *quernv1.GrainCommand // Message itself, or nil if Message has another type
}

// NewRequest returns a Request that decodes into m.
func NewRequest(m proto.Message) *Request {
	r := &Request{Message: m, blank: NewBlank(m)}
	r.generated, _ = m.(interface{ UnmarshalVTUnsafe(b []byte) error })
	r.keyed, _ = m.(interface{ GetKey() string })
	r.once, _ = m.(interface{ GetIdempotencyKey() string })
	r.guarded, _ = m.(interface{ GetGuard() *quernv1.Guard })
	r.command, _ = m.(*quernv1.GrainCommand)
	return r
}

// Read decodes a request into Message. As with Decode, the message's strings and bytes may alias
// b, and strings may be invalid UTF-8.
func (r *Request) Read(b []byte) error {
	if r.generated == nil {
		return proto.Unmarshal(b, r.Message)
	}
	r.blank.Reset()
	return r.generated.UnmarshalVTUnsafe(b)
}

// Decode decodes a request into Message and returns the request's key. It reports false if
// the request cannot be decoded or has no key field.
//
// The key and the message's strings and bytes may alias b, so a caller that retains them must copy
// them. Strings may be invalid UTF-8.
func (r *Request) Decode(b []byte) (key string, ok bool) {
	if r.Read(b) != nil || r.keyed == nil {
		return "", false
	}
	return r.keyed.GetKey(), true
}

// Guarded reports whether the decoded request has a guard.
func (r *Request) Guarded() bool { return r.guarded != nil && r.guarded.GetGuard() != nil }

// Callers returns the handlers that wait for the decoded request, if it is a GrainCommand.
func (r *Request) Callers() []*quernv1.GrainCaller { return r.command.GetCallers() }

// IdempotencyKey returns the idempotency key of the decoded request, or "" if the request has none.
// The result may alias the encoded request.
func (r *Request) IdempotencyKey() string {
	if r.once == nil {
		return ""
	}
	return r.once.GetIdempotencyKey()
}
