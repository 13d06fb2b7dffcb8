package actors

import (
	"time"

	"github.com/quern-io/quern/actors/internal/isolation/hangs"
	"github.com/quern-io/quern/actors/internal/telemetry"
	"github.com/quern-io/quern/internal/kind"
)

// A rerun that begins while the shard's screen is active is watched: each of its handlers passes the screen's
// rules, and is abandoned like a handler on the shard. The field slowCall.run is the run of the latest handler.

// watch makes a rerun watched.
func (r *slowCall) watch() {
	if steps, ok := r.handler.(*offShard); ok {
		steps.turn.Observer = r
	} else {
		r.watched = r.measured.series
	}
}

// Starting implements kind.Observer for the steps of a transaction.
func (r *slowCall) Starting(handler int) error {
	return r.enter(r.shard.rt.methods.Series(int(r.grain.kind.firstSeries), handler, telemetry.SlotCall))
}

// enter returns nil once a handler of a watched rerun may start. It runs on the handler's goroutine.
func (r *slowCall) enter(of *telemetry.Series) error {
	r.leave()
	if err := r.activation.refuseBlocked(handlerOf(of), r.grain.key); err != nil {
		return err
	}
	limit := hangs.LostAfter
	if r.entries != nil { // the handler may be reading the store
		limit = kind.SlowLimit + slowGrace
	}
	run := new(hangs.Run)
	r.run.Store(run)
	return r.shard.rt.hangs.Enter(&r.Context, run, r.describeHang(handlerOf(of), limit))
}

// leave notes that the latest handler has returned. It runs on the handler's goroutine.
func (r *slowCall) leave() {
	if run := r.run.Load(); run != nil {
		r.shard.rt.hangs.End(run)
	}
}

// hung reports whether the latest handler of a watched rerun has passed its limit.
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
