package actors

// waits is the part that keeps the calls that wait for something other than the store. There are
// three types of such calls: parked calls (which wait for a wake-up), the calls of running slow
// handlers, and the calls that are queued behind those handlers.
type waits struct {
	part
	parked parkedCalls
	// Invariant: each running handler is at its index, and belongs to this activation.
	slow   slowCalls
	reruns messageReruns
}

func (wt *waits) audit(a *audit) {
	a.parked += wt.parked.n
	for i, r := range wt.slow.running[:min(len(wt.slow.running), auditLimit)] {
		a.require("waits.slow", r.index == i && r.activation == wt.shard.activation)
	}
}

// reset passes the parked calls and the calls of slow handlers to the next activation, in which
// they start again.
func (wt *waits) reset() {
	wt.deferParked()
	wt.deferSlow()
}

// awaitedGrains returns the grains at which calls are parked. The caller must not keep the slice.
func (wt *waits) awaitedGrains() []*grain {
	wt.parked.tidy()
	return wt.parked.grains
}

// runsSlowHandler reports whether a grain is busy with a slow handler, as opposed to a kind.Rerun.
func (*waits) runsSlowHandler(g *grain) bool { return g.is(busy) && !g.extra.slow.rerun }

// anySlow reports whether a slow handler is running. Any goroutine may call it.
func (wt *waits) anySlow() bool { return wt.slow.n.Load() > 0 }

// overdue reports whether a parked call's deadline has passed, or its wait for a change has timed out. The argument is
// the current time, measured since clockOrigin. Any goroutine may call overdue.
func (wt *waits) overdue(now int64) bool {
	return wt.parked.byDeadline.Passed(now) || wt.shard.clock.reached(wt.nextDue())
}

// nextDue returns the time at which the next wait for a change times out, by the shard's clock, or 0.
func (wt *waits) nextDue() int64 { return wt.parked.byTimeout.Next() }
