package wire

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// AppendEnd appends the reason for ending a stream, or nothing if e is nil. AppendEnd is for
// transports that, unlike gRPC, cannot end a stream with a status.
func AppendEnd(b []byte, e *failure.Error) []byte {
	if e == nil {
		return b
	}
	m := streamError(e)
	out, err := proto.MarshalOptions{}.MarshalAppend(b, m)
	if err != nil { // the error message is not valid UTF-8
		m.Message, m.Owner = notText, nil
		out, _ = proto.MarshalOptions{}.MarshalAppend(b, m)
	}
	return out
}

// ReadEnd decodes the reason for ending a stream. ReadEnd returns nil if no reason was given.
func ReadEnd(b []byte) (*failure.Error, error) {
	if len(b) == 0 {
		return nil, nil
	}
	var m quernv1.StreamError
	if err := proto.Unmarshal(b, &m); err != nil {
		return nil, malformed("end-of-stream record", err)
	}
	return failureOf(&m), nil
}
