package stream

import (
	"bytes"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/server/internal/admit"
)

// streamInfo determines the callers of a stream's operations. Only the stream's reader goroutine
// uses it.
type streamInfo struct {
	certified *callinfo.Info // see listen.Info.User
	// lastDecoded is the decoded form of lastEncoded. Consecutive operations usually carry the same
	// CallInfo.
	lastEncoded []byte
	lastDecoded *callinfo.Info
}

// infoOf returns the caller and the metadata of an operation or a command. The argument is the encoded
// CallInfo that the client has sent, which may be empty.
func (s *stream) infoOf(encoded []byte) (*callinfo.Info, *failure.Error) {
	if len(encoded) == 0 {
		return s.user(), nil
	}
	if !bytes.Equal(encoded, s.lastEncoded) {
		decode := callinfo.Decode
		if s.forwards() {
			decode = callinfo.DecodeExtended
		}
		decoded, refused := decode(encoded)
		if refused != nil {
			return nil, refused
		}
		s.lastEncoded, s.lastDecoded = s.lastEncoded[:0], decoded
		if len(encoded) <= 2*callinfo.MaxMetaBytes { // only unknown fields can make it larger
			s.lastEncoded = append(s.lastEncoded, encoded...)
		}
	}
	if s.forwards() {
		return s.lastDecoded, nil
	}
	return admit.WithUser(s.lastDecoded.Claims(), s.user()), nil
}

// user returns an Info that holds only the client's user, or callinfo.Anonymous. It returns nil if the
// client forwards the operations of other users, or if it has no certificate and there is no access file.
func (s *stream) user() *callinfo.Info {
	switch {
	case s.forwards():
		return nil
	case s.who != nil:
		return s.service.control.Access.User(s.who)
	default:
		return s.certified
	}
}

// forwards reports whether the client is a node of this cluster, which has identified the callers of
// its operations.
func (s *stream) forwards() bool {
	return s.fromPeer || (s.who == nil && s.betweenNodes())
}

// startSpan starts the span of a command whose trace is sampled.
func (b *batch) startSpan(place uint32) {
	cmd, request := &b.List[place], b.specs[place].newRequest()
	_ = proto.Unmarshal(cmd.Request, request) // the request only names the span
	if b.spans == nil {
		b.spans = make(map[uint32]tracing.Span)
	}
	b.spans[place], cmd.Info = b.stream.service.control.Tracer.Serve(context.Background(), cmd.Info, cmd.Method, request)
}

// endSpans ends the spans of finished commands, unless they continue on this node as single operations.
func (b *batch) endSpans(places []uint32) {
	for _, place := range places {
		cmd := &b.List[place]
		origin := handles.Origin{Node: cmd.Node, Shard: cmd.Shard}
		if cmd.Err != nil {
			b.spans[place].Answered(origin, cmd.Err)
		} else if !cmd.Left || b.Hops > 0 {
			b.spans[place].Answered(origin, nil)
		}
	}
}
