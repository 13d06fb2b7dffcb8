package grains

import (
	"bytes"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// rerun is the second run of an ordinary handler whose first run needed entries that were not in
// memory. A rerun has its own copies of the state, the request and the reply, so that it can run
// off the shard. It implements kind.Rerun.
type rerun struct {
	handle  encodedRun
	writes  bool
	state   *state
	command command
	answer  answer
	shard   kind.Turn
	turn    Turn
	err     error
}

// runAgain undoes a turn that needed entries that were not in memory, and returns a rerun of its
// handler. The argument named "writes" is true if the handler may change the grain.
func (s *state) runAgain(t *kind.Turn, request proto.Message, writes bool, handle encodedRun) error {
	h, q := s.sharedState, encodedCommand(request)
	s.Undo()
	if err := s.Open(t); err != nil { // the state was lost, because the turn could not be undone
		return err
	}
	r, own := h.form.newRerun()
	r.handle, r.writes = handle, writes
	r.state, r.shard = own, t.Detached()
	if err := h.copy(r.state, s); err != nil {
		return err
	}
	r.command.Kind = q.GetKind()
	r.command.Method = q.GetMethod()
	r.command.Request = bytes.Clone(q.GetRequest())
	r.command.Encoding, r.command.Strict = q.GetEncoding(), q.GetStrict()
	h.enter(&r.turn, &r.shard)
	return r
}

// Error implements error.
func (r *rerun) Error() string {
	return "grains: " + r.command.GetMethod() + " has to wait for entries"
}

// State implements kind.Rerun.
func (r *rerun) State() kind.State { return r.state }

// Run implements kind.Slow.
func (r *rerun) Run(_ context.Context, run *kind.SlowRun) {
	r.turn.access.entries = run.Entries
	r.err = r.turn.try(func() error { return r.handle(r.state, &r.turn, &r.command, &r.answer) })
}

// finish implements ended.
func (r *rerun) finish(_ *kind.Turn, to proto.Message) (*state, *effects, error) {
	a := encodedAnswer(to)
	switch {
	case r.err != nil:
		return nil, nil, r.err
	case a == nil:
		return nil, nil, failure.New(failure.UnknownMethod, "%s does not support message type %T", r.command.GetMethod(), to)
	}
	// Copy the reply, because the caller may reuse its buffer and the turn may have to run again.
	a.Reply, a.Encoding = append(a.Reply[:0], r.answer.GetReply()...), r.answer.GetEncoding()
	if !r.writes {
		return nil, nil, nil
	}
	return r.state, &r.turn.effects, nil
}
