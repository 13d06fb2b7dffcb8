package client

import (
	"math/rand/v2"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/wire"
	"github.com/quern-io/quern/internal/wire/invoke"
)

// onError handles a failed try by either retrying or failing the call.
func (e *engine) onError(c *call, err *failure.Error) {
	e.restorePatience(c, err.Reason, time.Now())
	switch {
	case err.Reason == failure.SessionExpired && c.numbered:
		e.onSessionExpired(c, err)
		return
	case err.Reason == failure.Slow && c.method == invoke.GrainWrite:
		e.sendSlow(c)
		return
	case maySettle(err) && c.repeatable():
		c.maybeApplied = true
	case !err.Retryable() || (c.method == invoke.GrainPoll && (err.Reason == failure.TooManyFollowers || err.Reason == failure.StateTooNew)):
		// These refusals of a poll are not retried here, so that a new watcher or follower fails quickly.
		// If it has already had a reply, package handles retries the poll.
		e.answer(c, c.verdict(err))
		return
	}
	pause := e.pause(err, int(c.tries))
	if time.Now().Add(pause).After(c.retryDeadline()) {
		e.answer(c, c.verdict(err))
		return
	}
	e.retry(c, pause, err)
}

// maySettle reports whether an error leaves the outcome unknown, and another try could tell it.
func maySettle(err *failure.Error) bool {
	return err.Reason.Outcome() == failure.Unknown && err.Reason != failure.Internal && err.Reason != failure.Purged && !tag.Refused.In(err)
}

// sendSlow resends a call whose method turned out to have a slow handler. The call is resent as
// WriteSlow, with a number from the sequence for blocking calls. The call's old number can be
// settled, because the shard keeps SLOW as its result, so no copy of the call can run under it.
func (e *engine) sendSlow(c *call) {
	e.settle(c.command, false)
	c.method = invoke.GrainWriteSlow
	c.waits = true
	c.maybeApplied = false
	e.renewPatience(c, time.Now()) // the call may have waited behind other slow handlers
	e.begin(c)
}

// pause returns how long to wait before the next try. It ignores the RetryAfter of a stopping
// node if another node is available.
func (e *engine) pause(err *failure.Error, tries int) time.Duration {
	if err.Reason == failure.Stopping && e.hasOtherNode() {
		return jittered(tries)
	}
	if err.Reason == failure.Overloaded { // the calls that were shed together must not return together
		return max(err.RetryAfter+rand.N(err.RetryAfter/2+1), jittered(tries))
	}
	return max(err.RetryAfter, jittered(tries))
}

// repeatable reports whether the call can be retried without being applied twice.
func (c *call) repeatable() bool {
	return c.number != 0 || !c.numbered
}

// verdict returns the error to report to the caller. If an earlier try may have been applied,
// the error becomes OUTCOME_UNKNOWN, unless the shard has stored err as the result for the call's
// sequence number.
func (c *call) verdict(err *failure.Error) *failure.Error {
	if !c.maybeApplied || !c.method.Write || err.Outcome() == failure.Unknown || wire.Recorded(err.Reason) {
		return err
	}
	return failure.New(failure.OutcomeUnknown, "the operation may have been applied; the last attempt failed: %s", err.Message)
}

// onSessionExpired handles a session that the shard does not know. The shard did not apply this
// try, so the call is resent in a new session unless an earlier try may have been applied.
func (e *engine) onSessionExpired(c *call, err *failure.Error) {
	if s := e.sessions[e.shard(c.command)]; s.generation == c.generation && s.state == sessionOpen {
		s.forget()
		if s.wanted() {
			e.open(s)
		}
	}
	c.number = 0
	if c.maybeApplied || time.Now().After(c.retryDeadline()) {
		e.answer(c, c.verdict(err))
		return
	}
	if c.tries > 1 { // back off, in case the shard keeps losing new sessions
		e.retry(c, jittered(int(c.tries)), err)
		return
	}
	e.begin(c)
}

// retry resends a call after a pause.
func (e *engine) retry(c *call, pause time.Duration, err error) {
	c.state, c.of.reusable = commandDelayed, false
	e.retried(c, err)
	e.after(pause, c, func() {
		if c.state == commandDelayed {
			e.begin(c)
		}
	})
}

// retried calls Hooks.Retried.
func (e *engine) retried(c *call, err error) {
	if hook := e.options.Hooks.Retried; hook != nil {
		hook(c.method.Procedure, err)
	}
}

// The method after schedules f to run, with mu held, once the pause has elapsed. f does not run if
// the engine has been closed by then. c is the call that is waiting for f, or nil if there is
// none.
func (e *engine) after(pause time.Duration, c *call, f func()) {
	var t *time.Timer
	t = time.AfterFunc(pause, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		delete(e.timers, t)
		if !e.closed {
			f()
		}
	})
	e.timers[t] = c
}

// maxCountedTries is where the counts of tries stop. By then, the backoff has reached its maximum.
const maxCountedTries = 16

// jittered returns an exponential backoff for the given number of tries, randomized by ±50%.
func jittered(tries int) time.Duration {
	return backoff.Jitter(backoff.Delay(tries-1, minRetryPause, maxRetryPause))
}
