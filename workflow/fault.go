package workflow

import (
	"errors"
	"strings"

	"github.com/quern-io/quern/failure"
)

// The refusals of this package. Test for them with errors.Is.
const (
	Canceled = failure.Refusal("RUN_CANCELED") // the run, the branch or the job was canceled
	TimedOut = failure.Refusal("TIMED_OUT")    // no signal arrived in time
	Exists   = failure.Refusal("RUN_EXISTS")   // the key already has a run with another request or parent
	NotFound = failure.Refusal("NOT_FOUND")    // there is no such run or job
	Ended    = failure.Refusal("RUN_ENDED")    // the run has ended, or cannot be retried
	Full     = failure.Refusal("FULL")         // the run has 1,000 unread signals
	Lost     = failure.Refusal("LEASE_LOST")   // the lease has expired or has been finished
	TooLarge = failure.Refusal("TOO_LARGE")    // a request or a signal exceeds its limit
)

const (
	maxValueBytes   = 256 << 10 // a request, a result or a signal
	maxTextBytes    = 4 << 10   // a message, a problem, or a reason to cancel
	maxDetailsBytes = 4 << 10
)

// Fault is an error in the form in which it is stored and sent. Browsers get the Message only of a refusal.
type Fault struct {
	Reason  string            `json:",omitempty"` // the name of a failure.Reason; empty for a refusal
	Refusal string            `json:",omitempty"`
	Message string            `json:",omitempty" conceal:"unless=Refusal"`
	Details map[string]string `json:",omitempty"`
}

// detailWrote marks a fault whose outcome is unknown, although its reason would say that nothing was done.
const detailWrote = "wroteElsewhere"

// wroteError is the cause of such an error; see [failure.Error.Outcome].
type wroteError struct{}

func (wroteError) Error() string { return "the function may have had an effect" }

// Wrote makes the outcome unknown.
func (wroteError) Wrote() bool { return true }

// Err returns the fault as a *failure.Error, or nil if f is nil.
func (f *Fault) Err() error {
	if f == nil {
		return nil
	}
	if f.Refusal == "" {
		reason, known := failure.ParseReason(f.Reason)
		if !known {
			reason = failure.HandlerFailed
		}
		if f.Details[detailWrote] != "" {
			return failure.Wrap(wroteError{}, reason, "%s", f.Message)
		}
		return failure.New(reason, "%s", f.Message)
	}
	err := failure.Refusal(f.Refusal).Refuse("%s", f.Message)
	for name, value := range f.Details {
		err = err.With(name, value)
	}
	return err
}

// faultOf returns an error as a fault that can always be stored, or nil if there is no error.
func faultOf(err error) *Fault {
	e, isOurs := errors.AsType[*failure.Error](err)
	if err == nil || (isOurs && e == nil) {
		return nil
	}
	f := &Fault{Message: clip(err.Error())}
	if isOurs && err.Error() == e.Error() {
		f.Message = clip(e.Message)
	}
	refusal, isRefusal := errors.AsType[failure.Refusal](err)
	switch {
	case isOurs && e.Refusal() != "":
		f.Refusal = clip(string(e.Refusal()))
		f.Details = clipDetails(e.Details())
	case isOurs:
		f.Reason = e.Reason.String()
		if e.Outcome() != e.Reason.Outcome() {
			f.Details = map[string]string{detailWrote: "true"}
		}
	case isRefusal && refusal != "":
		f.Refusal = clip(string(refusal))
		if f.Message == refusal.Error() {
			f.Message = ""
		}
	default:
		f.Reason = failure.HandlerFailed.String()
	}
	return f
}

// clip returns the beginning of a text, as valid UTF-8.
func clip(text string) string {
	return strings.ToValidUTF8(text[:min(len(text), maxTextBytes)], "")
}

// clipDetails returns a copy of a refusal's details, or nil if they are too large.
func clipDetails(details map[string]string) map[string]string {
	clipped, size := make(map[string]string, len(details)), 0
	for name, value := range details {
		clipped[clip(name)] = clip(value)
		size += len(name) + len(value)
	}
	if size == 0 || size > maxDetailsBytes {
		return nil
	}
	return clipped
}

// errLimit returns the error for a value that exceeds maxValueBytes.
func errLimit(what string, size int) *failure.Error {
	return failure.New(failure.Limit, "%s is too large: %d bytes, limit %d; sizes count the encoded form", what, size, maxValueBytes)
}
