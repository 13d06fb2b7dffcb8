package admit

import (
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/security/access"
	"github.com/quern-io/quern/server/internal/listen"
)

// Audited runs a unary call and adds it to the audit trail, whether it succeeds, fails or is refused.
// The function must respond through the endpoint that it is given.
func (e *Endpoint) Audited(ctx context.Context, audit *access.Audit, request proto.Message, run func(*Endpoint) (reply proto.Message)) {
	// The user is identified first, because the access file may change while the call runs.
	call := access.Call{User: e.control.userOf(ctx), Forwarded: e.control.Forwarded(ctx), Request: request}
	recorder := &failureRecorder{Transport: e.Transport}
	call.Reply = run(e.Over(recorder))
	call.Err = recorder.failure
	audit.Log(ctx, e.control.Log, call)
}

// userOf returns the name of the user of a unary call, or "".
func (c *Control) userOf(ctx context.Context) string {
	if c.Access == nil {
		return listen.InfoOf(ctx).User.UserName()
	}
	var who access.Caller
	who.Show(CredentialOf(ctx))
	return c.Access.User(&who).UserName()
}

// failureRecorder is the Transport of one call. It remembers how the call has failed.
type failureRecorder struct {
	Transport

	failure *failure.Error
}

// Fail implements Transport.
func (r *failureRecorder) Fail(ctx context.Context, e *failure.Error) error {
	r.failure = e
	return r.Transport.Fail(ctx, e)
}
