package actors

import (
	"github.com/quern-io/quern/actors/internal/meter"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/callinfo"
	"github.com/quern-io/quern/internal/op"
	"github.com/quern-io/quern/internal/tracing"
)

// This file starts the spans of handlers, tasks and commits. Only work whose Info carries a trace
// gets a span.

// traces reports whether work with the given Info may get a span.
func (r *Runtime) traces(info *callinfo.Info) bool {
	return tracing.Carried(info) && r.cfg.Tracer != nil
}

// startSpan starts the span of a run, and returns the Info that the run passes on. The argument attempt
// is 0 unless the run is an attempt of a task.
func (s *shard) startSpan(of *meter.Series, info *callinfo.Info, attempt uint32) (tracing.Span, *callinfo.Info) {
	return s.rt.cfg.Tracer.Handle(info, tracing.Run{
		Name: of.SpanName, Source: of.Source, Shard: s.id, Attempt: attempt,
		Queued: of.Source != meter.SourceCall, Reminder: of.Source == meter.SourceReminder,
	})
}

// traceTurn starts the span of the current run. The span of a slow handler starts with the handler
// instead.
func (m *turnMeter) traceTurn() {
	t, of := &m.shard.turnArg, m.run.series
	if !of.Slow && (of.Source != meter.SourceCall || tracing.Wanted(t.Info)) {
		m.run.span, t.Info = m.shard.startSpan(of, t.Info, 0)
	}
}

// traceSlow starts the span of a slow handler, and puts the span into the handler's context.
func (m *turnMeter) traceSlow(r *slowCall) {
	if run := &r.measured; run.series != nil && m.shard.rt.traces(r.inner.Info) {
		run.span, r.inner.Info = m.shard.startSpan(run.series, r.inner.Info, 0)
		r.Span = run.span
	}
}

// errDiscarded ends the span of a slow handler whose result no turn adopts.
var errDiscarded = failure.New(failure.Canceled, "the handler's result was discarded")

// leaveSlow ends the span of a slow handler, unless a turn has ended it.
func (*turnMeter) leaveSlow(r *slowCall) { r.measured.endSpan(errDiscarded) }

func (run *handlerRun) endSpan(err error) {
	if run.span.Started() {
		run.span.End(err)
		run.span = tracing.Span{}
	}
}

// errAbandoned ends the span of an attempt that ignores the end of its context.
var errAbandoned = failure.New(failure.DeadlineExceeded, "the attempt was abandoned")

// traceAttempt starts the span of an attempt, and puts the span into the attempt's context. The span
// ends when the task's function returns, or when the attempt is abandoned.
func (m *turnMeter) traceAttempt(a *attempt) {
	if s := m.shard; s.rt.traces(a.run.Info) {
		if of := s.rt.methods.Attempts(a.kindIndex, a.name); of != nil {
			a.context.Span, a.run.Info = s.startSpan(of, a.run.Info, a.run.Attempt)
		}
	}
}

// traceCommit starts the span of a call whose reply waits at the gate. call.complete ends the span.
func (m *turnMeter) traceCommit(c *call, result error) {
	if tracing.Unsampled(c.info) {
		return
	}
	if _, slow := result.(*slowCall); !slow && c.work == nil && !c.commitSpan.Started() {
		c.plain, c.commitSpan = false, m.shard.rt.cfg.Tracer.Commit(c.info)
	}
}

// traceCommand is traceCommit for a command that has run in a slice, which has seen the given flags.
// The span ends when the slice is answered.
func (m *turnMeter) traceCommand(p *commandSlice, cmd *op.Command, flags grainFlags) {
	rt, result := m.shard.rt, cmd.Err
	if !rt.gated || flags&(dirty|committing) == 0 || tracing.Unsampled(cmd.Info) {
		return
	}
	span := rt.cfg.Tracer.Commit(cmd.Info)
	p.batch.timed.AddSpan(p.from, func() {
		if cmd.Err == nil || cmd.Err == result {
			span.End(nil)
		} else {
			span.End(cmd.Err)
		}
	})
}

// endCommitSpan ends the span of the call's commit. The call's own result is no error of the commit.
func (c *call) endCommitSpan(err error) {
	if err == c.err { //nolint:errorlint // the gate passes the result on unchanged
		err = nil
	}
	c.commitSpan.End(err)
}
