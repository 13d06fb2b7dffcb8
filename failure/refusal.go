package failure

import (
	"fmt"
	"maps"
	"strings"
	"time"

	"github.com/quern-io/quern/internal/hidden"
)

// Refusal is a named, expected error with which a handler rejects a call. A kind declares its
// refusals as constants:
//
//	const NoFunds = failure.Refusal("NO_FUNDS")
//
// A handler returns the constant itself, or adds a message with [Refusal.Refuse]. The grain's
// state is left unchanged, and a retry with the same idempotency key gets the same refusal, unless
// the handler has added a delay with [Error.After]. Callers test for the refusal with errors.Is(err, bank.NoFunds).
//
// A handler may wrap its own refusal, as with %w. But if it wraps the refusal that a call to another
// grain has returned, the handler fails.
type Refusal string

// Error implements error.
func (r Refusal) Error() string { return "quern: " + string(r) }

// Refuse returns the refusal as an Error with a formatted, human-readable message.
func (r Refusal) Refuse(format string, args ...any) *Error {
	return &Error{Reason: Refused, Message: text(fmt.Sprintf(format, args...)), refusal: &refusal{name: Refusal(text(string(r)))}}
}

// errorHidden offers the methods of errorFuncs to the other packages of this module; see package hidden.
type errorHidden = hidden.Funcs[errorFuncs]

type errorFuncs struct{}

// Restore rebuilds a refusal from the message and details in a stored record or in another node's reply.
func (errorFuncs) Restore(r Refusal, message string, details map[string]string) *Error {
	if r == "" {
		return &Error{Reason: Refused, Message: message}
	}
	e := &Error{Reason: Refused, Message: message, refusal: &refusal{name: r, details: details, restored: true}}
	if delay, ok := details[detailDelay]; ok {
		e.RetryAfter, _ = time.ParseDuration(delay) // a malformed delay leaves a final refusal
		e.refusal.details = nil
		if len(details) > 1 {
			e.refusal.details = maps.Clone(details)
			delete(e.refusal.details, detailDelay)
		}
	}
	return e
}

// detailDelay holds the delay of an encoded refusal. As a detail, it is stored and sent wherever the refusal is.
const detailDelay = "quern-retry-after"

// EncodedDetails returns the details from which Restore rebuilds a refusal. The caller must not modify the map.
func (errorFuncs) EncodedDetails(e *Error) map[string]string {
	if e.NotNow() {
		e = e.With(detailDelay, e.RetryAfter.String())
	}
	return e.Details()
}

// Restored reports whether e is a refusal that a call has returned, rather than one that the program has
// made with [Refusal.Refuse].
func (errorFuncs) Restored(e *Error) bool { return e.refusal != nil && e.refusal.restored }

// detailWrote marks a refusal whose outcome is unknown. As a detail, it is stored and sent wherever the refusal is.
const detailWrote = "wroteElsewhere"

// AfterWrites returns a refusal whose outcome is unknown.
func (errorFuncs) AfterWrites(e *Error) *Error { return e.With(detailWrote, "true") }

// refusal holds the fields that only a REFUSED error has. It is immutable.
type refusal struct {
	name     Refusal
	details  map[string]string
	restored bool
}

// With returns a copy of a refusal with an additional machine-readable detail, which callers read
// with [Error.Details]. The names code, outcome, shard, node, addr and epoch are reserved, as are
// those that begin with "quern-". If e is not a refusal, With returns e unchanged.
func (e *Error) With(name, value string) *Error {
	if e.refusal == nil {
		return e
	}
	details := make(map[string]string, len(e.refusal.details)+1)
	maps.Copy(details, e.refusal.details)
	details[text(name)] = text(value)
	c := *e
	c.refusal = &refusal{name: e.refusal.name, details: details, restored: e.refusal.restored}
	return &c
}

// Refusal returns the refusal with which the handler rejected the call. The result is empty unless
// the reason is [Refused].
func (e *Error) Refusal() Refusal {
	if e.refusal == nil {
		return ""
	}
	return e.refusal.name
}

// Details returns the details that were added with [Error.With]. The caller must not modify the
// map.
func (e *Error) Details() map[string]string {
	if e.refusal == nil {
		return nil
	}
	return e.refusal.details
}

// text replaces invalid UTF-8, which protobuf messages and records cannot hold.
func text(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
