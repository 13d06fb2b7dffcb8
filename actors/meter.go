package actors

import (
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
	"github.com/quern-io/quern/internal/tracing"
)

// meter measures and traces the runs of user-defined handlers in one shard. It counts every run in
// the shard's own counters, and reads the clock only for the runs that the sampler of their series
// selects; see meter_series.go. The meter outlives activations, because its counters must never
// decrease.
//
// A turn calls meter.begin before Apply, and meter.end afterwards. In between, the kind calls
// meter.Starting if it runs a declared handler.
type meter struct {
	shard *shard
	// counts is nil until the shard first runs a handler. Its layout is described at [methods].
	counts []kind.Count
	random uint64 // the number that was drawn last; see [golden]
	// call is the call of the current turn, and first is the index of the first series of its kind.
	call    *call
	first   int
	running bool // the field run has started and has not been counted yet
	run     handlerRun

	published atomic.Pointer[[]kind.Count] // the field counts, for other goroutines
}

// handlerRun is one run of a handler.
type handlerRun struct {
	series *series // nil if the turn runs no declared handler
	// weight is the number of runs that this run represents, or 0 if it is not timed.
	weight float64
	began  time.Duration // since clockOrigin; valid only if the run is timed
	span   tracing.Span
}

func (m *meter) init(s *shard) {
	m.shard, m.random = s, rand.Uint64()
	s.turnArg.Observer = m
}

// begin prepares for a turn of a user-defined kind. The turn that adopts the result of a slow handler
// continues that handler's run.
func (m *meter) begin(g *grain, c *call) {
	m.call, m.first, m.run.series, m.running = c, int(g.kind.firstSeries), nil, false
	if c.finished {
		m.resume(c.slow)
	}
}

// resume makes the run of a slow handler the current run.
func (m *meter) resume(r *slowCall) {
	m.run, r.measured = r.measured, handlerRun{}
	m.running = m.run.series != nil
}

// Starting implements kind.Observer.
func (m *meter) Starting(handler int) {
	if m.running { // the turn adopts the result of a slow handler
		if m.call.finished {
			m.shard.turnArg.Info = m.call.slow.inner.Info // its messages continue the handler's span
		}
		return
	}
	s, slot := m.shard, slotCall
	if t := &s.turnArg; t.Message && t.Returned == nil && t.Result == nil {
		if slot = slotMessage; t.Due != 0 {
			slot = slotReminder
		}
	}
	of := &s.rt.methods.series[m.first+handler*slots+slot]
	m.running, m.run.series, m.run.weight = true, of, 0
	if m.random += golden; of.sampler.Selects(m.random) {
		m.startClock()
	}
	if s.rt.traces(m.call.info) {
		m.traceTurn()
	}
}

func (m *meter) startClock() {
	m.run.weight, m.run.began = m.run.series.sampler.Weight(), time.Since(clockOrigin)
	if m.run.series.source == sourceCall {
		m.call.timeFrom(m.run.began)
	}
}

// end ends the current run, if there is one, with the turn's error.
func (m *meter) end(err error) {
	if m.running {
		m.endRun(err)
	}
}

func (m *meter) endRun(err error) {
	m.running = false
	run, result := &m.run, outcomeOK
	if err != nil {
		if continues(err) {
			m.suspend()
			return
		}
		result = outcomeOf(err)
	}
	run.endSpan(err)
	m.count(run.series.index*outcomes+result, 1)
	if run.weight == 0 {
		return
	}
	run.series.ran(time.Since(clockOrigin)-run.began, run.weight)
	if run.series.source == sourceCall {
		m.call.awaitReply(timedReply{run.series, run.weight})
	}
}

// suspend leaves a run that has no outcome yet. If a slow handler has already ended, its run stays
// open for the next turn that tries to adopt its result.
func (m *meter) suspend() {
	if m.call.finished {
		m.call.slow.measured, m.run = m.run, handlerRun{}
	}
	m.run.endSpan(nil)
}

// continues reports whether a turn's error means that the handler has no outcome yet. It then
// continues as a slow handler, or runs again once its inbox is loaded or the cluster is ready.
func continues(err error) bool {
	if err == errInboxUnread { //nolint:errorlint // it is returned bare
		return true
	}
	if e, ok := err.(*failure.Error); ok {
		return e.Reason == failure.Moving
	}
	_, slow := err.(kind.Slow)
	return slow
}

// outcomeOf classifies the error of a run. An invalid request counts as refused, because the fault
// is the caller's.
func outcomeOf(err error) int {
	switch e, _ := err.(*failure.Error); {
	case err == nil:
		return outcomeOK
	case e != nil && (e.Reason == failure.Refused || e.Reason == failure.InvalidField):
		return outcomeRefused
	default:
		return outcomeFailed
	}
}

func (m *meter) count(index int, n uint64) {
	if m.counts == nil {
		counts := make([]kind.Count, m.shard.rt.methods.counters)
		m.counts = counts
		m.published.Store(&counts)
	}
	m.counts[index].Add(n)
}

// addCounts adds the shard's counters to sums. Any goroutine may call it.
func (m *meter) addCounts(sums []uint64) {
	if counts := m.published.Load(); counts != nil {
		for i := range *counts {
			sums[i] += (*counts)[i].Load()
		}
	}
}

// handOver passes the run of the last turn to the slow handler that the turn has returned.
func (m *meter) handOver(r *slowCall) { r.measured = m.run }

// startSlow notes that a slow handler starts now, so that its time excludes its wait at the gate.
func (m *meter) startSlow(r *slowCall, now time.Duration) {
	r.measured.began = now
	m.traceSlow(r)
}

// failSlow ends the run of a slow handler that the shard has abandoned.
func (m *meter) failSlow(r *slowCall, err error) {
	m.call = r.call
	m.resume(r)
	m.end(err)
}

// attemptEnded counts an attempt of a task, unless the attempt was interrupted. Attempts are always
// timed, because each of them costs several commits.
func (m *meter) attemptEnded(a *attempt) {
	rt := m.shard.rt
	of := rt.methods.attempts(a.kindIndex, a.name)
	if of == nil || a.err == kind.ErrInterrupted || a.err != nil && rt.stopsTasks() { //nolint:errorlint // tasks return it bare
		return
	}
	m.count(of.index*outcomes+outcomeOf(a.err), 1)
	of.ran(time.Since(clockOrigin)-a.launched, 1)
}

// stateWritten counts a state that is added to a commit.
func (m *meter) stateWritten(g *grain, bytes int) {
	if at := int(g.kind.firstSize); at != 0 && bytes > 0 {
		m.count(at+sizeBucket(bytes), 1)
		m.count(at+sizeBuckets, uint64(bytes))
	}
}
