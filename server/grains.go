package server

import (
	"context"

	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/callinfo"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// submit runs a grain command through Backend.Submit instead of Invoke, so that the call can
// return when ctx ends even if the handler never finishes.
func submit(ctx context.Context, c *caller, in *quernv1.GrainCommand) (*quernv1.GrainReply, error) {
	s := &submitted{ended: make(chan struct{})}
	c = c.reading(in)
	s.op.Method, s.op.Key, s.op.IdempotencyKey, s.op.Request, s.op.Reply = c.method, in.GetKey(), in.GetIdempotencyKey(), in, &s.reply
	return &s.reply, c.run(ctx, in, &s.origin, s)
}

// submitted holds an operation and its result. The reply must not be read after an error.
type submitted struct {
	op     handles.Operation
	reply  quernv1.GrainReply
	origin handles.Origin // set when the operation completes
	ended  chan struct{}
	epoch  uint64
	err    error
}

// Completed implements op.Completer.
func (s *submitted) Completed(epoch uint64, err error) {
	s.epoch, s.err = epoch, err
	close(s.ended)
}

func (s *submitted) operation() *handles.Operation { return &s.op }

func (s *submitted) run(ctx context.Context, b Backend) error {
	s.op.Info = callinfo.From(ctx)
	deadline, _ := ctx.Deadline()
	b.Submit(&s.op, deadline, s)
	select {
	case <-s.ended:
		s.origin = s.op.Origin
		s.origin.Epoch = s.epoch
		return s.err
	case <-ctx.Done():
		return ctx.Err()
	}
}
