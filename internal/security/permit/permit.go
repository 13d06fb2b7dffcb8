// Package permit keeps a waiting call from running after its user has lost access.
//
// The rules of a route are functions on the node that has received the call, but the call waits at its grain's owner.
// So the call carries a permit, which lists the reads that the rules have made, with a digest of each reply. Before the
// owner wakes the call, it repeats those reads. If a reply differs, the permit has lapsed: the owner ends the call
// without running it, and the first node asks its rules again. If they still admit the user, it repeats the call.
package permit

import (
	"bytes"
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// ErrLapsed ends a call whose permit has lapsed. No router repeats a denied call, and no other denial invites a retry.
var ErrLapsed = failure.New(failure.Denied, "the rules must admit the waiting call again").After(time.Millisecond)

// IsLapsed reports whether err is ErrLapsed, which may have come from another node.
func IsLapsed(err error) bool {
	e, ok := errors.AsType[*failure.Error](err)
	return ok && e.Reason == failure.Denied && e.RetryAfter > 0
}

// Draft collects the reads of rules. It must not be used concurrently.
type Draft struct {
	// To makes the reads.
	To handles.Invoker

	reads []*quernv1.PermitRead
}

// Invoke implements handles.Invoker for a read of a user-defined kind.
func (d *Draft) Invoke(ctx context.Context, op *handles.Operation) error {
	command, err := proto.Marshal(op.Request)
	if err != nil {
		return err
	}
	if err := d.To.Invoke(ctx, op); err != nil {
		return err
	}
	reply, _ := op.Reply.ProtoReflect().Interface().(*quernv1.GrainReply) // this encodes a reply that is still a Go value
	d.reads = append(d.reads, &quernv1.PermitRead{Command: command, Digest: invoke.PollDigest(reply.GetReply())})
	return nil
}

// Attach returns a copy of info with the permit, for a call that has already waited for the given time. Unless the rules
// have admitted the user, the permit has lapsed from the start.
func (d *Draft) Attach(info *callinfo.Info, admitted bool, waited time.Duration) *callinfo.Info {
	encoded, _ := proto.Marshal(&quernv1.Permit{Reads: d.reads, Lapsed: !admitted, WaitedMs: waited.Milliseconds()}) // no field can be invalid
	with := info.Copy()
	with.Permit = string(encoded)
	return &with
}

func decode(info *callinfo.Info) *quernv1.Permit {
	p := new(quernv1.Permit)
	if proto.Unmarshal([]byte(info.Permit), p) != nil {
		return &quernv1.Permit{Lapsed: true}
	}
	return p
}

// Waited returns the milliseconds for which a call with a permit has waited under earlier ones.
func Waited(info *callinfo.Info) int64 { return decode(info).GetWaitedMs() }

// Confirm repeats the reads of a call's permit, and reports whether they all get the same replies.
func Confirm(ctx context.Context, to handles.Invoker, info *callinfo.Info) bool {
	p := decode(info)
	as := info.Copy()
	as.Permit = ""
	for _, read := range p.GetReads() {
		q, a := new(quernv1.GrainCommand), new(quernv1.GrainReply)
		if proto.Unmarshal(read.GetCommand(), q) != nil {
			return false
		}
		op := &handles.Operation{Method: invoke.GrainRead, Key: q.GetKey(), Request: q, Reply: a, Info: &as}
		invoke.All(ctx, to, []*handles.Operation{op}) // unlike Invoke, it returns in time even if the handler hangs
		if op.Err != nil || !bytes.Equal(invoke.PollDigest(a.GetReply()), read.GetDigest()) {
			return false
		}
	}
	return !p.GetLapsed()
}
