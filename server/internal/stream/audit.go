package stream

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/access"
	"github.com/quern-io/quern/internal/op"
)

// audit adds an operation that has ended to the audit trail. Its method must have an Audit.
func (o *operation) audit(err *failure.Error) {
	call := access.Call{
		User: o.op.Info.UserName(), Forwarded: o.passage.Hops > 0, Request: o.op.Request, Reply: o.op.Reply, Err: err,
	}
	if raw := o.passage.Reply; raw != nil && err == nil { // the reply of another node has not been decoded
		_ = proto.Unmarshal(raw, call.Reply)
	}
	o.stream.audit(o.spec, call)
	proto.Reset(o.op.Request) // the next operation may be refused before its own request is decoded
}

// auditRefused adds a command of a batch that will not run to the audit trail, if its method has an Audit.
func (s *stream) auditRefused(spec *Method, cmd *op.Command, request proto.Message) {
	if spec.audit != nil {
		s.audit(spec, access.Call{User: cmd.Info.UserName(), Request: request, Err: cmd.Err})
	}
}

func (s *stream) audit(spec *Method, call access.Call) {
	spec.audit.Log(s.frames.Context(), s.service.control.Log, call)
}
