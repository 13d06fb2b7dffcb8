package actors

import (
	"math/rand/v2"
	"time"

	"github.com/quern-io/quern/actors/internal/meter"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/tracing"
)

// turnMeter measures and traces the runs of user-defined handlers in one shard. It counts every run in
// the shard's own counters, and reads the clock only for the runs that the sampler of their series
// selects; see package meter. The meter outlives activations, because its counters must never
// decrease.
//
// A turn calls begin before Apply, and end afterwards. In between, the kind calls
// Starting if it runs a declared handler.
type turnMeter struct {
	shard  *shard
	counts meter.Counts
	random uint64 // the number that was drawn last; see [golden]
	// call is the call of the current turn, and first is the index of the first series of its kind.
	call    *call
	first   int
	running bool // the field run has started and has not been counted yet
	run     handlerRun
}

// handlerRun is one run of a handler.
type handlerRun struct {
	series *meter.Series // nil if the turn runs no declared handler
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
func (m *turnMeter) seriesOf(handler int) *meter.Series {
	return m.shard.rt.methods.Series(m.first, handler, meter.SlotCall)
}

// runningSeries returns the series of the current run, or nil if there is none.
func (m *turnMeter) runningSeries() *meter.Series {
	if !m.running {
		return nil
	}
	return m.run.series
}

// Starting implements kind.Observer. It never fails.
func (m *turnMeter) Starting(handler int) error {
	if m.call.trials.running {
		return nil
	}
	if m.running { // the turn adopts the result of a slow handler
		if m.call.finished {
			m.shard.turnArg.Info = m.call.slow.inner.Info // its messages continue the handler's span
		}
		return nil
	}
	s, slot := m.shard, meter.SlotCall
	if t := &s.turnArg; t.Message && t.Returned == nil && t.Result == nil {
		if slot = meter.SlotMessage; t.Due != 0 {
			slot = meter.SlotReminder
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
	if m.run.series.Source == meter.SourceCall {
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
	run, result := &m.run, meter.OutcomeOK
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
	m.shard.rt.overload.Ran(run.series.KindIndex, took, run.weight, run.series.Slow || m.call.finished)
	if run.series.Source == meter.SourceCall {
		m.call.awaitReply(meter.TimedRun{Series: run.series, Weight: run.weight})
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
	if err == errInboxUnread || err == kind.ErrDeferred { //nolint:errorlint // they are returned bare
		return true
	}
	if e, ok := err.(*failure.Error); ok {
		return e.Reason == failure.Moving
	}
	_, slow := err.(kind.Slow)
	_, waits := err.(*Parked)
	return slow || waits
}

// outcomeOf classifies the error of a run. An invalid request counts as refused, because the fault
// is the caller's.
func outcomeOf(err error) int {
	switch e, _ := err.(*failure.Error); {
	case err == nil:
		return meter.OutcomeOK
	case e != nil && (e.Reason == failure.Refused || e.Reason == failure.InvalidField):
		return meter.OutcomeRefused
	default:
		return meter.OutcomeFailed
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
func (m *turnMeter) attemptEnded(a *attempt) {
	rt := m.shard.rt
	of := rt.methods.Attempts(a.kindIndex, a.name)
	if of == nil || a.err == kind.ErrInterrupted || (a.err != nil && rt.stopsTasks()) { //nolint:errorlint // tasks return it bare
		return
	}
	err := a.err
	if asksForLater(err) {
		err = nil
	}
	m.counts.AddRun(of, outcomeOf(err))
	of.Ran(time.Since(clockOrigin)-a.launched, 1)
}
