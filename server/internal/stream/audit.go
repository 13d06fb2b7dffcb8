package stream

import (
	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/internal/wire/op"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// auditOf returns the Audit of a request, or nil if the request is not logged.
func (s *stream) auditOf(m *Method, request proto.Message) *access.Audit {
	if q, ok := request.(*quernv1.GrainCommand); ok {
		return s.service.control.Repairs.AuditOf(q)
	}
	return m.audit
}

// audit adds an operation that has ended to the audit trail.
func (o *operation) audit(audit *access.Audit, err *failure.Error) {
	call := access.Call{
		User: o.op.Info.UserName(), Forwarded: o.passage.Hops > 0, Request: o.op.Request, Reply: o.op.Reply, Err: err,
	}
	if raw := o.passage.Reply; raw != nil && err == nil { // the reply of another node has not been decoded
		_ = proto.Unmarshal(raw, call.Reply)
	}
	o.stream.audit(audit, call)
	proto.Reset(o.op.Request) // the next operation may be refused before its own request is decoded
}

// auditRefused adds a command of a batch that will not run to the audit trail, if it has an Audit.
func (s *stream) auditRefused(spec *Method, cmd *op.Command, request proto.Message) {
	if audit := s.auditOf(spec, request); audit != nil {
		s.audit(audit, access.Call{User: cmd.Info.UserName(), Request: request, Err: cmd.Err})
	}
}

func (s *stream) audit(audit *access.Audit, call access.Call) {
	audit.Log(s.frames.Context(), s.service.control.Log, call)
}
