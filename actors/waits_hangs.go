package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/internal/kind"
)

// This file deals with the handlers that hang outside the shard, where the watchdog does not see them. If a rerun
// begins while any handler is blocked or contained, each of its handlers asks for admission and gets a time limit.
// The field slowCall.run is the run of the latest handler.

// requireAdmission makes the handlers of a rerun ask for admission before they start.
func (r *slowCall) requireAdmission() {
	if steps, ok := r.handler.(*offShard); ok {
		steps.turn.Observer = r
	} else {
		r.toAdmit = r.measured.series
	}
}

// Starting implements kind.Observer for the steps of a transaction.
func (r *slowCall) Starting(handler int) error {
	return r.admit(r.shard.rt.methods.Series(int(r.grain.kind.firstSeries), handler, telemetry.SlotCall))
}

// admit returns nil once a handler of a rerun may start. It runs on the handler's goroutine.
func (r *slowCall) admit(of *telemetry.Series) error {
	r.endRun()
	return r.shard.admission.decide(&admissionRequest{at: atOffShard, handler: of, key: r.grain.key, rerun: r}).refusal
}

// newRun sets r.run for the next handler of a rerun, and returns the arguments for hangs.Node.Enter.
func (r *slowCall) newRun(h hangs.Handler) (*hangs.Run, hangs.Hang) {
	limit := hangs.AbandonAfter
	if r.entries != nil || r.queries { // the handler may be reading the store
		limit = kind.SlowLimit + slowGrace
	}
	run := new(hangs.Run)
	r.run.Store(run)
	return run, r.describeHang(h, limit)
}

// endRun notes that the latest handler has returned. It runs on the handler's goroutine.
func (r *slowCall) endRun() {
	if run := r.run.Load(); run != nil {
		r.shard.rt.hangs.End(run)
	}
}

// hung reports whether the latest handler of a rerun has exceeded its time limit.
func (r *slowCall) hung() bool {
	run := r.run.Load()
	return run != nil && r.shard.rt.hangs.Abandoned(run)
}

func (r *slowCall) describeHang(h hangs.Handler, after time.Duration) hangs.Hang {
	hang := hangs.Hang{Handler: h, Key: r.grain.key, Place: hangs.Slow, After: after, Func: ".(*slowCall).runHandler", Receiver: r}
	if r.rerun {
		hang.Place = hangs.OffShard
	}
	return hang
}

// abandon is like takeBack for a handler that does not return, and also reports the hang.
func (r *slowCall) abandon() bool {
	s, run := r.shard, new(hangs.Run)
	if r.stopping {
		return r.takeBack()
	}
	if !r.run.CompareAndSwap(nil, run) { // before takeBack, because the handler may return at any moment
		s.rt.hangs.Expire(r.run.Load())
		return r.takeBack()
	}
	if !r.takeBack() {
		return false
	}
	s.rt.hangs.Abandon(run, r.describeHang(s.handlerOf(r.measured.series, r.grain, r.call), slowGrace))
	return true
}
