package actors

import "time"

// The lifecycle connects the core parts to the features. A core part reports an event or asks a
// question, and the function for that event or question calls each feature that it concerns. The
// calls are written out, because their order matters and because they must cost little.
//
// This file has the events of an activation.

// beginActivation starts the features' background work when the shard begins to serve.
func (s *shard) beginActivation() {
	s.crashes.Start()
	s.timers.Start()
	s.outbox.Load()
	s.troubles.Start()
	s.tasks.start()
	s.collections.start()
	if s.shapes.Take() {
		s.gate.force()
		s.needsFlush = true
	}
	s.indexes.start()
	s.transactions.start()
	s.screen.start()
}

// endBatch starts the loads, commits and replies that the turns of a batch have requested. The
// shard may skip endBatch if needsFlush is not set and the shard is not leased.
func (s *shard) endBatch() {
	s.residents.trim()
	s.mail.publishOutbox()
	if !s.ownership.is(serving) {
		if s.ownership.turnless() {
			s.endTurnlessBatch()
		}
		return
	}
	s.residents.startLoad()
	s.watches.publishNoted()
	s.subscriptions.resumePublishers()
	s.startCommit() // the steps below must not make a grain dirty, because no commit would follow
	s.dedup.startPages()
	s.ownership.continueLiveRaise()
	s.mail.sendOutbox()
	s.tasks.advance()
	s.gate.unstall()
	s.timers.NextPage()
	s.sweep.Continue()
	if s.ownership.leased() {
		s.replies.release()
	}
	if s.transitions.importWaits() {
		s.ownership.raiseForImport()
	}
	s.settlers.settle()
	// The next page of timers, a shutdown, Settle and an import all wait for calls to finish. While
	// any of them is waiting, endBatch must also run after the next batch.
	s.needsFlush = s.timers.HasBacklog() || s.ownership.stopping() || s.settlers.any() || s.transitions.importWaits()
	if s.ownership.stopping() && s.quiet() {
		s.ownership.close()
	}
}

// endTurnlessBatch commits the remaining changes of a frozen or draining shard, and sends the
// remaining replies.
func (s *shard) endTurnlessBatch() {
	s.watches.publishNoted()
	s.startCommit()
	if s.gate.busy() {
		s.rt.lanes.Of(s.id).Hurry()
	}
	s.replies.release()
	s.ownership.continueLiveRaise()
	if s.ownership.is(frozen) {
		s.waits.advanceFinished()
	}
	s.ownership.continueDrain()
}

// awaitsProof reports whether a feature has output that may leave only under a valid lease.
func (s *shard) awaitsProof() bool { return s.watches.anyUnpublished() }

// ownershipProven releases that output.
func (s *shard) ownershipProven() { s.watches.publishReleased() }

// ownershipInDoubt tells the observers of grains that they may miss changes from now on.
func (s *shard) ownershipInDoubt() {
	s.watches.reset()
	s.polls.ChangedAll()
}

// handoverBegins is the features' last chance to store something for the next owner. The handover
// may still be canceled.
func (s *shard) handoverBegins() {
	s.crashes.Leave()
}

// nodeStopping ends the work that could delay a shutdown indefinitely. Turns continue.
func (s *shard) nodeStopping() {
	s.waits.failParked(errStopping)
	s.waits.endSlow()
	s.tasks.stop()
	s.holds.stop()
	s.transactions.stop()
	s.crashes.Leave()
}

// tick posts the periodic work that is due. It runs on the sweeper's goroutine.
func (s *shard) tick(now time.Time) {
	a, elapsed := s.published.Load(), int64(now.Sub(clockOrigin))
	if s.clock.reached(a.timers.Next()) {
		a.post(a.timers.Sweep)
	}
	if a.mail.restingDue() {
		a.post(a.mail.forgetResting)
	}
	if s.overBudget() {
		a.post(a.residents.trim)
	}
	if at := a.sweep.RetryAt(); at != 0 && at <= s.clock.seen() {
		a.post(a.sweep.Resume)
	}
	s.locals.closeIdle()
	if a.tasks.due() {
		a.post(a.tasks.sweep)
	}
	s.watchdog.check(now)
	if a.processors.SweepDue() {
		a.post(a.processors.Sweep)
	}
	if a.waits.overdue(elapsed) {
		a.post(a.waits.endOverdue)
	}
	if a.waits.anySlow() {
		a.post(a.waits.sweepSlow)
	}
	if s.clock.reached(a.passes.RetryAt()) {
		a.post(a.indexes.retry)
	}
	if s.clock.reached(a.crashes.SweepAt()) {
		a.post(a.crashes.Sweep)
	}
	if a.holds.any() {
		a.post(a.holds.sweep)
	}
	if a.holds.anyLine() {
		a.post(a.holds.sweepLines)
	}
	if s.clock.reached(a.decisions.RetryAt()) {
		a.post(a.decisions.Retry)
	}
	if a.outbox.RetryDue(now) {
		a.post(a.mail.retryOutbox)
	}
}

// quiet reports whether no call and no commit is in progress.
func (s *shard) quiet() bool {
	return s.waiting.len() == 0 && s.box.ready.n+s.box.yielded.n == 0 && !s.waits.anySlow() && s.replies.empty() && s.gate.idle() &&
		!s.processors.Busy()
}

// inProgress reports whether the shard has work that will continue without further calls. The
// result is valid only after endBatch has started the requested commits and loads.
func (s *shard) inProgress() bool {
	return !s.quiet() || !s.box.empty() || s.residents.busy() || s.dedup.busy() || s.timers.Busy() || s.outbox.Busy() || s.mail.busy() ||
		s.tasks.busy() || s.sweep.Busy() || s.passes.Busy() || s.transactions.busy() || s.decisions.Busy() || s.holds.any()
}

// endActivation releases everything that waits in the parts, and replaces the activation.
// Calls that wait at the gate fail with err. Calls that have had no turn are deferred to the
// next activation, in the order of the parts below.
func (s *shard) endActivation(err error) {
	defer s.replaceActivation() // deferred, so that late results are dropped even if a part panics
	defer s.locals.reset()      // after the contexts of slow handlers and tasks have been canceled
	s.effects.abandon()         // a panic may have interrupted a turn
	s.tasks.reset()             // first, so that the calls that the other parts drop are not repeated
	s.ownership.endFreeze()
	s.ownershipInDoubt()
	s.replies.reset()
	s.ownership.endLiveRaise()
	s.gate.reset(err)
	s.sessions.reset()
	s.outbox.Reset() // before waits.reset, so that interrupting a slow handler does not start a message's turn
	s.mail.reset()
	s.troubles.Reset()
	s.subscriptions.reset()
	s.shapes.Rollback()
	s.passes.Reset()
	s.transactions.reset()
	s.holds.reset()
	s.crashes.Reset()
	s.suspects.reset()
	s.waits.reset()
	s.collections.reset()
	processorHost{s.activation}.reset()
	s.residents.reset() // last, because the other parts find their calls through the grains
}

// detachedHandlerEnded runs on the goroutine of a handler from which the watchdog has taken the shard.
func (s *shard) detachedHandlerEnded(last uint64) { s.watchdog.returned(last) }
