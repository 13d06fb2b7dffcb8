package actors

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// If a slow handler fails, the change to its own grain is undone, but its writes to other grains
// are not. A caller who is told that nothing was done may retry with a new idempotency key, and
// those writes would then be applied twice. A call whose handler fails after such writes therefore
// ends with OUTCOME_UNKNOWN. That result is not stored, so a retry runs the handler again, under
// the same identity.
//
// A refusal is returned unchanged, because the handler chose to refuse and knows what it has
// written. If refusals also became OUTCOME_UNKNOWN, a handler that compensates for its writes and
// then refuses could never give its call a final result.

// outcome returns the error to report for a call that fails with err after its slow handler may
// have run.
func (c *call) outcome(err error) error {
	e, ok := err.(*failure.Error)
	if !ok || e == errInboxUnread || e.Outcome() == failure.Unknown {
		return err
	}
	var traces kind.Traces
	if c.slow != nil {
		if c.slow.stopping && (e.Reason == failure.HandlerFailed || e.Reason == failure.Refused) {
			e = errStopping // the node canceled the handler's context
		}
		traces = c.slow.inner.Close()
	}
	switch {
	case e.Reason == failure.Refused && traces.Unsettled:
		return c.unknown(e, "the handler returned the refusal "+string(e.Refusal())+" without knowing whether its write to another grain was applied")
	case c.takesMessage() && e.Reason == failure.HandlerFailed && traces.Hindrance != nil:
		return failure.New(traces.Hindrance.Reason, "%s", e.Message) // a retryable reason keeps later messages from overtaking this message
	case c.takesMessage() && e.Reason == failure.StoreUnavailable && traces.Hindrance == nil && c.finished && c.slow.overran():
		// A single read times out much earlier, so the handler reads too much. With a retryable
		// reason, the message would block the later messages of its sender forever.
		return failure.New(failure.HandlerFailed, "the handler was still reading entries after %v; divide the work among several messages (%s)", kind.SlowLimit, e.Message)
	case e.Reason == failure.Refused, c.takesMessage(): // a message is retried in any case
		return e
	case traces.Wrote || c.wroteOthers:
		return c.unknown(e, "the handler may have written to other grains")
	case traces.Hindrance != nil:
		return c.unknown(e, "a call made by the handler failed with "+traces.Hindrance.Reason.String())
	case e.Retryable() && c.identity.Of != "": // a retry would have a different identity
		return failure.Wrap(e, failure.OutcomeUnknown, "the handler was interrupted after it had started (%s); give the call an idempotency key so that it can be retried", e.Message)
	default:
		return e
	}
}

// unknown turns a failure into OUTCOME_UNKNOWN. Of the original reasons, only HANDLER_FAILED stays
// visible to errors.Is, because callers take any other reason as proof that nothing happened.
func (c *call) unknown(e *failure.Error, why string) error {
	switch {
	case c.takesMessage():
	case c.identity.Of != "":
		why += "; give the call an idempotency key so that it can be retried"
	default:
		why += "; retry the call with the same idempotency key"
	}
	unknown := failure.New(failure.OutcomeUnknown, "%s: %s (%s)", e.Reason.String(), e.Message, why)
	if e.Reason == failure.HandlerFailed {
		unknown.Cause = e
	}
	return unknown
}
