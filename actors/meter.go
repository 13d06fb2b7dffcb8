package actors

import (
	"math/rand/v2"
	"time"

	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/observe/tracing"
	"github.com/quern-io/quern/internal/wire/callinfo"
	"github.com/quern-io/quern/internal/wire/op"
)

// turnMeter measures and traces the runs of user-defined handlers in one shard. It counts every run in
// the shard's own counters, and reads the clock only for the runs that the sampler of their series
// selects; see package telemetry. The meter outlives activations, because its counters must never
// decrease.
//
// A turn calls begin before Apply, and end afterwards. In between, the kind calls
// Starting if it runs a declared handler.
type turnMeter struct {
	shard  *shard
	counts telemetry.Counts
	random uint64 // the number that was drawn last; see [golden]
	// call is the call of the current turn, and first is the index of the first series of its kind.
	call    *call
	first   int
	running bool // the field run has started and has not been counted yet
	run     handlerRun
}

// handlerRun is one run of a handler.
type handlerRun struct {
	series *telemetry.Series // nil if the turn runs no declared handler
	// weight is the number of runs that this run represents, or 0 if it is not timed.
	weight float64
	began  time.Duration // since clockOrigin; valid only if the run is timed
	span   tracing.Span
}

func (m *turnMeter) init(s *shard) {
	m.shard, m.random = s, rand.Uint64()
	s.turnArg.Observer = m
	s.rt.methods.Register(&m.counts)
}

// begin prepares for a turn of a user-defined kind. The turn that adopts the result of a slow handler
// continues that handler's run.
func (m *turnMeter) begin(g *grain, c *call) {
	m.call, m.first = c, int(g.kind.firstSeries)
	m.run.series, m.running = nil, false
	if c.finished {
		m.resume(c.slow)
	}
}

// resume makes the run of a slow handler the current run.
func (m *turnMeter) resume(r *slowCall) {
	m.run, r.measured = r.measured, handlerRun{}
	m.running = m.run.series != nil
}

// seriesOf returns a series of a handler of the current turn's kind.
func (m *turnMeter) seriesOf(handler int) *telemetry.Series {
	return m.shard.rt.methods.Series(m.first, handler, telemetry.SlotCall)
}

// runningSeries returns the series of the current run, or nil if there is none.
func (m *turnMeter) runningSeries() *telemetry.Series {
	if !m.running {
		return nil
	}
	return m.run.series
}

// Starting implements kind.Observer. It never fails.
func (m *turnMeter) Starting(handler int) error {
	if m.call.dryRuns.running {
		return nil
	}
	if m.running { // the turn adopts the result of a slow handler
		if m.call.finished {
			m.shard.turnArg.Info = m.call.slow.inner.Info // its messages continue the handler's span
		}
		return nil
	}
	s, slot := m.shard, telemetry.SlotCall
	if t := &s.turnArg; t.Message && t.Returned == nil && t.Result == nil {
		if slot = telemetry.SlotMessage; t.Due != 0 {
			slot = telemetry.SlotReminder
		}
	}
	of := s.rt.methods.Series(m.first, handler, slot)
	m.running = true
	m.run.series = of
	m.run.weight = 0
	m.random += golden
	if of.Sampler.Selects(m.random) {
		m.startClock()
	}
	if s.rt.traces(s.turnArg.Info) {
		m.traceTurn()
	}
	return nil
}

func (m *turnMeter) startClock() {
	m.run.weight, m.run.began = m.run.series.Sampler.Weight(), time.Since(clockOrigin)
	if m.run.series.Source == telemetry.SourceCall {
		m.call.timeFrom(m.run.began)
	}
}

// end ends the current run, if there is one, with the turn's error.
func (m *turnMeter) end(err error) {
	if m.running {
		m.endRun(err)
	}
}

func (m *turnMeter) endRun(err error) {
	m.running = false
	run, result := &m.run, telemetry.OutcomeOK
	if err != nil {
		if continues(err) {
			m.suspend()
			return
		}
		result = outcomeOf(err)
	}
	run.endSpan(err)
	m.counts.AddRun(run.series, result)
	if run.weight == 0 {
		return
	}
	took := time.Since(clockOrigin) - run.began
	run.series.Ran(took, run.weight)
	slow := run.series.Slow || m.call.finished
	m.shard.rt.overload.Ran(run.series.KindIndex, took, run.weight, slow)
	if m.shard.turnArg.Message && !slow {
		m.shard.rt.overload.RanMessage(run.series.KindIndex, took, run.weight)
	}
	if run.series.Source == telemetry.SourceCall {
		m.call.awaitReply(telemetry.TimedRun{Series: run.series, Weight: run.weight})
	}
}

// suspend leaves a run that has no outcome yet. If a slow handler has already ended, its run stays
// open for the next turn that tries to adopt its result.
func (m *turnMeter) suspend() {
	if m.call.finished {
		m.call.slow.measured, m.run = m.run, handlerRun{}
	}
	m.run.endSpan(nil)
}

// continues reports whether a turn's error means that the handler has no outcome yet. It then
// continues as a slow handler, or runs again once its data is loaded, the cluster is ready or its wait ends.
func continues(err error) bool {
	e, _ := err.(*failure.Error)
	return stopOf(err) != hasResult || (e != nil && e.Reason == failure.Moving)
}

// outcomeOf classifies the error of a run. An invalid request counts as refused, because the fault
// is the caller's.
func outcomeOf(err error) int {
	switch e, _ := err.(*failure.Error); {
	case err == nil:
		return telemetry.OutcomeOK
	case e != nil && (e.Reason == failure.Refused || e.Reason == failure.InvalidField):
		return telemetry.OutcomeRefused
	default:
		return telemetry.OutcomeFailed
	}
}

// handOver passes the run of the last turn to the slow handler that the turn has returned.
func (m *turnMeter) handOver(r *slowCall) { r.measured = m.run }

// startSlow notes that a slow handler starts now, so that its time excludes its wait at the gate.
func (m *turnMeter) startSlow(r *slowCall, now time.Duration) {
	r.measured.began = now
	m.shard.rt.overload.StartsSlow()
	m.traceSlow(r)
}

// failSlow ends the run of a slow handler that the shard has abandoned.
func (m *turnMeter) failSlow(r *slowCall, err error) {
	m.call = r.call
	m.resume(r)
	m.end(err)
}

// attemptEnded counts an attempt of a task, unless the attempt was interrupted. Attempts are always
// timed, because each of them costs several commits.
func (m *turnMeter) attemptEnded(a *taskAttempt, err error) {
	rt := m.shard.rt
	of := rt.methods.Attempts(a.kindIndex, a.name)
	if of == nil || err == kind.ErrInterrupted || (err != nil && rt.stopsTasks()) { //nolint:errorlint // tasks return it bare
		return
	}
	if asksForLater(err) {
		err = nil
	}
	m.counts.AddRun(of, outcomeOf(err))
	of.Ran(time.Since(clockOrigin)-a.launched, 1)
}

// A run that is timed also gets a reply time, which lasts from the arrival of its call to the reply.

// awaitReply records the reply time of a run when its call or its command is answered.
func (c *call) awaitReply(t telemetry.TimedRun) {
	if len(c.slices) == 0 {
		c.timed = append(c.timed, t)
		return
	}
	p := c.slices[0]
	p.batch.timed.AddRun(p.from, t)
}

// timeFrom makes the call's reply time count from the given time, unless the call has an earlier
// start. The call does not become a sample of the node's activity.
func (c *call) timeFrom(now time.Duration) {
	if c.began == 0 && len(c.slices) == 0 { // a batch has its own start
		c.began, c.represents = now, 0
	}
}

// noteWait starts the reply time of a call that has to wait for its grain. Reading the clock costs
// little compared with such a wait.
func (c *call) noteWait() {
	if c.userCode && c.began == 0 && c.work == nil {
		c.timeFrom(time.Since(clockOrigin))
	}
}

// replied records the reply time of the call's timed runs.
func (c *call) replied(took time.Duration) {
	for _, t := range c.timed {
		t.Series.Replied(took, t.Weight)
	}
	c.timed = c.timed[:0]
}

// Handlers, tasks and commits get tracing spans, but only if their Info carries a trace.

// traces reports whether work with the given Info may get a span.
func (r *Runtime) traces(info *callinfo.Info) bool {
	return tracing.Carried(info) && r.cfg.Tracer != nil
}

// startSpan starts the span of a run, and returns the Info that the run passes on. The argument attempt
// is 0 unless the run is an attempt of a task.
func (s *shard) startSpan(of *telemetry.Series, info *callinfo.Info, attempt uint32) (tracing.Span, *callinfo.Info) {
	return s.rt.cfg.Tracer.Handle(info, tracing.Run{
		Name: of.SpanName, Source: of.Source, Shard: s.id, Attempt: attempt,
		Queued: of.Source != telemetry.SourceCall, Reminder: of.Source == telemetry.SourceReminder,
	})
}

// traceTurn starts the span of the current run. The span of a slow handler starts with the handler
// instead.
func (m *turnMeter) traceTurn() {
	t, of := &m.shard.turnArg, m.run.series
	if !of.Slow && (of.Source != telemetry.SourceCall || tracing.Wanted(t.Info)) {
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
func (m *turnMeter) traceAttempt(a *taskAttempt) {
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
	if !rt.durable || flags&(dirty|committing) == 0 || tracing.Unsampled(cmd.Info) {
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
