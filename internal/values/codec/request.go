package codec

import "google.golang.org/protobuf/proto"

// Request decodes successive requests of one method into a single reused message.
type Request struct {
	Message   proto.Message
	blank     Blank
	generated interface{ UnmarshalVTUnsafe(b []byte) error } // Message, if it has generated code
}

// NewRequest returns a Request that decodes into m.
func NewRequest(m proto.Message) *Request {
	r := &Request{Message: m, blank: NewBlank(m)}
	r.generated, _ = m.(interface{ UnmarshalVTUnsafe(b []byte) error })
	return r
}

// Read decodes a request into Message. The message's strings and bytes may alias b, so a caller that
// retains them must copy them. Strings may be invalid UTF-8.
func (r *Request) Read(b []byte) error {
	if r.generated == nil {
		return proto.Unmarshal(b, r.Message)
	}
	r.blank.Reset()
	return r.generated.UnmarshalVTUnsafe(b)
}
