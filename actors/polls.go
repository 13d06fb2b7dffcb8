package actors

import (
	"context"
	"time"

	"github.com/quern-io/quern/actors/internal/live"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/invoke"
	"github.com/quern-io/quern/internal/wire/op"
	"github.com/quern-io/quern/keyspace"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// This file connects the runtime to package live, which serves watchers and followers.

const defaultFollowerLimit = 250_000

// FollowerLimit returns Config.FollowerLimit, or its default.
func (r *Runtime) FollowerLimit() int { return r.cfg.FollowerLimit }

var errPollCanceled = failure.New(failure.Canceled, "the poll was canceled")

// SubmitPoll starts a poll. The completer receives the result, possibly before SubmitPoll returns.
// Both messages belong to the poll until then. The argument info may be nil. The returned function
// cancels the poll.
func (r *Runtime) SubmitPoll(shard uint32, info *callinfo.Info, in *quernv1.GrainServicePollRequest, out *quernv1.GrainServicePollResponse, done op.Completer) (cancel func(final bool)) {
	var p *live.Poll
	if kind, err := r.polledKind(in); err != nil {
		done.Completed(0, err)
	} else {
		p = r.polls.Table(shard).Submit(kind, info, in, out, done)
	}
	return func(bool) { p.Cancel(errPollCanceled) }
}

// Poll is like SubmitPoll, but waits for the result as [Runtime.Invoke] does.
func (r *Runtime) Poll(ctx context.Context, shard uint32, info *callinfo.Info, in *quernv1.GrainServicePollRequest, out *quernv1.GrainServicePollResponse) (epoch uint64, err error) {
	w := op.NewWaiter(1)
	cancel := r.SubmitPoll(shard, info, in, out, w.For(0))
	if abandoned := w.Wait(ctx); abandoned {
		defer cancel(true) // after Answer, which must report why ctx ended
	}
	return w.Answer(0)
}

// polledKind validates the target of a poll, and returns the name under which its kind is stored.
func (r *Runtime) polledKind(in *quernv1.GrainServicePollRequest) (string, error) {
	if err := keyspace.Check(in.GetKey()); err != nil {
		return "", err
	}
	index := r.catalog.Index(in.GetKind())
	switch {
	case index < 0:
		return "", r.catalog.Unknown(in.GetKind())
	case !r.kinds[index].userCode:
		return "", failure.New(failure.UnknownMethod, "%s is a built-in kind, which has neither read methods nor feeds", in.GetKind())
	default:
		return r.kinds[index].kind.Name(), nil
	}
}

// submitPolled starts a read on behalf of polls.
func (r *Runtime) submitPolled(shard uint32, read *live.Read) {
	in := &read.Command
	c, err := r.newCall(&Operation{
		Kind: in.GetKind(), Key: in.GetKey(), Method: invoke.GrainRead.Procedure, ReadOnly: true, Command: in, Reply: &read.Reply,
		Info:  read.Info,
		Short: true,
	})
	if err != nil {
		read.Completed(0, err)
		return
	}
	c.assign((*polledRead)(read))
	r.shards[shard].submit(c, read)
}

// polledRead is the work that runs the first turn of a read on behalf of polls, and reports how long
// the turn took. From then on, the call is an ordinary operation, unless it waits for a crash mark.
type polledRead live.Read

func (*polledRead) needs() needs { return needsGrain | needsUnheld | needsWorker }

func (read *polledRead) turn(s *shard, g *grain, c *call) {
	began := time.Now()
	result := s.admission.decide(&admissionRequest{at: atOperation, grain: g, call: c, resent: s.crashes.LostAgain()})
	if !result.wait {
		c.becomeOperation()
		s.turn(g, c, result.refusal)
		s.crashes.End()
	}
	(*live.Read)(read).Ran(time.Since(began))
}
