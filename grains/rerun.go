package grains

import (
	"bytes"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/values/shape"
)

// rerun is the second run of an ordinary handler whose first run needed entries that were not in
// memory, or the only run of a handler that is contained. A rerun has its own copies of the state, the
// request and the reply, so that it can run off the shard. It implements kind.Rerun.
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
	s.Undo()
	if err := s.Open(t); err != nil { // the state was lost, because the turn could not be undone
		return err
	}
	return s.runOffShard(t, request, writes, handle)
}

// divert returns the result of a turn whose handler has not started because of err. That is a rerun if the
// handler is contained, and otherwise err itself.
//
// Any of the program's code may have been the cause of the hang. The rerun therefore also decodes the state,
// upgrades the request of a message, and calls the index functions. The turn that adopts its result decodes
// and lists the state again, on the shard, but only after those functions have returned once.
func (s *state) divert(t *kind.Turn, err error, request proto.Message, m *method, writes bool, handle encodedRun) error {
	if err != kind.ErrContained { //nolint:errorlint // Starting returns it bare
		return err
	}
	record := s.undecoded().record
	if record == nil {
		if err := s.Open(t); err != nil { // as in runAgain
			return err
		}
	}
	of, message, entry := s.sharedState.machine, t.Message, t.Seq != 0
	refused, ended := t.Returned != nil, t.Result != nil
	return s.runOffShard(t, request, writes, func(own *state, t *Turn, q *command, a *answer) (err error) {
		if message && !entry && !m.isCurrent(q) {
			if q, err = m.currentCommand(q); err != nil {
				return err
			}
		}
		if refused || ended {
			err = of.checkReturned(m, q, ended)
		} else if message {
			err = m.checkMessage(q, shape.Request, of.dropped)
		}
		if err != nil {
			return err
		}
		if record != nil {
			read, err := of.decodeSupervised(t.turn, record)
			if err != nil {
				return failure.Wrap(kind.ErrUnreadable, failure.Internal, "%s/%s cannot be read: %s", of.stored, t.key, excerpt(err))
			}
			own.take(read)
		}
		if err := handle(own, t, q, a); err != nil || !writes || t.deleted {
			return err
		}
		return own.readOnly(func() {
			for _, index := range of.indexes {
				_ = catchPanic(func() error { // the adopting turn reports a panic
					index.compute(own.value())
					return nil
				})
			}
		})
	})
}

// runOffShard returns a rerun of a handler, or an error if the state cannot be copied.
func (s *state) runOffShard(t *kind.Turn, request proto.Message, writes bool, handle encodedRun) error {
	r, err := s.prepareRerun(t, request, writes, handle)
	if err == nil && writes && len(s.sharedState.keyTimes) > 0 {
		r.turn.clock.probe, err = s.prepareRerun(t, request, writes, handle)
	}
	if err != nil {
		return err
	}
	return r
}

func (s *state) prepareRerun(t *kind.Turn, request proto.Message, writes bool, handle encodedRun) (*rerun, error) {
	shared, q := s.sharedState, encodedCommand(request)
	r, own := shared.form.newRerun()
	r.handle, r.writes = handle, writes
	r.state, r.shard = own, t.Detached()
	if err := shared.copy(r.state, s); err != nil {
		return nil, err
	}
	r.command.Kind = q.GetKind()
	r.command.Method = q.GetMethod()
	r.command.Request = bytes.Clone(q.GetRequest())
	r.command.Encoding, r.command.Strict = q.GetEncoding(), q.GetStrict()
	r.command.BinaryReply = q.GetBinaryReply()
	shared.enter(&r.turn, &r.shard, r.state, s.Due())
	return r, nil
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
