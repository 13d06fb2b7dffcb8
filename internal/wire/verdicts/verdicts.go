// Package verdicts carries the outcome of each operation of a refused transaction, in a detail of its refusal.
//
// The detail is a JSON array with an element for each operation: null if it has no verdict, an empty object if it has
// passed, and otherwise its error.
package verdicts

import (
	"encoding/json"
	"errors"
	"maps"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/hidden"
)

const (
	detail = "quern-verdicts"
	// maxDetailedBytes limits the verdicts with the details of their refusals, because gRPC sends errors in headers.
	maxDetailedBytes = 4 << 10
)

// Verdict is the outcome of one operation.
type Verdict struct {
	// Known is false if the operation has not run.
	Known bool
	// Err is nil if the operation has passed. Its message is not sent.
	Err *failure.Error
}

// element is the encoded form of a known Verdict.
type element struct {
	Reason       string            `json:"reason,omitempty"`
	Refusal      failure.Refusal   `json:"refusal,omitempty"`
	RetryAfterMs int64             `json:"retryAfterMs,omitempty"`
	Details      map[string]string `json:"details,omitempty"`
}

// Attach returns a copy of a refusal that has the verdicts of all operations.
func Attach(refusal *failure.Error, all []Verdict) *failure.Error {
	text := encode(all, true)
	if len(text) > maxDetailedBytes {
		text = encode(all, false)
	}
	return refusal.With(detail, string(text))
}

func encode(all []Verdict, withDetails bool) []byte {
	elements := make([]*element, len(all))
	for i, v := range all {
		if !v.Known {
			continue
		}
		e := new(element)
		elements[i] = e
		if v.Err == nil {
			continue
		}
		e.Reason, e.Refusal = v.Err.Reason.String(), v.Err.Refusal()
		e.RetryAfterMs = v.Err.RetryAfter.Milliseconds()
		if v.Err.RetryAfter%time.Millisecond != 0 {
			e.RetryAfterMs++
		}
		if withDetails {
			e.Details = v.Err.Details()
		}
	}
	text, _ := json.Marshal(elements) // strings and numbers cannot fail
	return text
}

// Detach splits the error of a transaction into that error without its verdicts, and those in their encoded form, which
// may be empty. A handler that passes the error on thus reveals nothing about the other operations.
func Detach(err error) (verdicts Encoded, _ error) {
	e, ok := errors.AsType[*failure.Error](err)
	if !ok || !e.NotNow() || e.Details()[detail] == "" {
		return "", err
	}
	details := maps.Clone(e.Details())
	delete(details, detail)
	return Encoded(e.Details()[detail]), hidden.Of[failure.Error]().Restore(e.Refusal(), e.Message, details).After(e.RetryAfter)
}

// Encoded is the text of the verdicts.
type Encoded string

// Decode returns the verdicts, or nil if the text is empty or malformed.
func (text Encoded) Decode() []Verdict {
	var elements []*element
	if text == "" || json.Unmarshal([]byte(text), &elements) != nil {
		return nil
	}
	all := make([]Verdict, len(elements))
	for i, e := range elements {
		all[i].Known = e != nil
		if e == nil || e.Reason == "" {
			continue
		}
		reason, _ := failure.ParseReason(e.Reason)
		err := &failure.Error{Reason: reason}
		if reason == failure.Refused {
			err = hidden.Of[failure.Error]().Restore(e.Refusal, "", e.Details)
		}
		if e.RetryAfterMs > 0 {
			const longest = int64(1<<63-1) / int64(time.Millisecond)
			err = err.After(time.Duration(min(e.RetryAfterMs, longest)) * time.Millisecond)
		}
		all[i].Err = err
	}
	return all
}
