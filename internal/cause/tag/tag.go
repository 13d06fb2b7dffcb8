// Package tag attaches to an error the facts on which the engine acts, and which its reason does not tell. Unlike
// a cause, tags pass between nodes. It is part of Quern's engine; programs do not import it.
package tag

import (
	"errors"
	"strconv"
	"strings"

	"github.com/quern-io/quern/failure"
)

// Set is a set of tags. Its bits are sent and stored, so they must not change.
type Set uint32

const (
	// Blocked means that an operator has blocked the handler.
	Blocked Set = 1 << iota
	// ReadOnly means that an operator has made the cluster read-only.
	ReadOnly
	// StoreRefused means that the operation has had its turn, but the store has refused the commit.
	StoreRefused
	// Stuck means that a task has not failed, but must be reported, because its work may never end.
	Stuck
	// Replay means that a handler has failed after a refused write, and that each retry gets the same refusal.
	Replay
)

// tagged is the Cause of an error with tags. Its own cause may be nil.
type tagged struct {
	tags  Set
	cause error
}

func (t *tagged) Unwrap() error { return t.cause }

func (t *tagged) Error() string {
	if t.cause == nil {
		return "see the message"
	}
	return t.cause.Error()
}

// On returns an error that is like e, but also has these tags. It does not modify e.
func (s Set) On(e *failure.Error) *failure.Error {
	if s == 0 {
		return e
	}
	with := *e
	with.Cause = &tagged{s | attached(e), Cause(e)}
	return &with
}

// In reports whether an error, which may be nil, has any of these tags.
func (s Set) In(e *failure.Error) bool { return Of(e)&s != 0 }

// Of returns the tags of an error, which may be nil. The tags of its causes do not count.
func Of(e *failure.Error) Set {
	if e == nil {
		return 0
	}
	return attached(e) | ofEarlierRelease(e)
}

// Inherited returns the tags for the failure of a handler that has returned err.
func Inherited(err error) Set {
	e, _ := errors.AsType[*failure.Error](err)
	return Of(e) & (Blocked | ReadOnly | Replay)
}

func attached(e *failure.Error) Set {
	if t, ok := e.Cause.(*tagged); ok { //nolint:errorlint // see Of
		return t.tags
	}
	return 0
}

// Cause returns the cause that an error had before it got tags.
func Cause(e *failure.Error) error {
	if t, ok := e.Cause.(*tagged); ok { //nolint:errorlint // see Of
		return t.cause
	}
	return e.Cause
}

// detail is the key of the tags among the details of an encoded error. Only a refusal has other details, and it has
// no tags. So earlier releases ignore the key.
const detail = "tags"

// Details returns the details with which an error is encoded.
func Details(e *failure.Error) map[string]string {
	tags := attached(e)
	if e.Reason == failure.Refused || tags == 0 {
		return e.Details()
	}
	return map[string]string{detail: strconv.FormatUint(uint64(tags), 10)}
}

// FromDetails returns the tags in the details of an encoded error that is not a refusal.
func FromDetails(details map[string]string) Set {
	text, ok := details[detail]
	if !ok {
		return 0
	}
	tags, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0
	}
	return Set(tags)
}

// ofEarlierRelease derives the tags from the words of release 0.7.0 and earlier, which had none. These texts must not
// follow a change of today's messages.
func ofEarlierRelease(e *failure.Error) (tags Set) {
	says := func(reason failure.Reason, text string) bool {
		return strings.Contains(e.Message, text) && (e.Reason == reason || strings.Contains(e.Message, reason.String()+": "+text))
	}
	if e.Reason == failure.Refused {
		return 0
	}
	if says(failure.Denied, "blocked by an operator") {
		tags |= Blocked
	}
	if says(failure.ReadOnly, "an operator has made the cluster read-only") {
		tags |= ReadOnly
	}
	if strings.HasPrefix(e.Message, "the store refused the write") {
		tags |= StoreRefused
	}
	if e.Reason == failure.Overloaded && strings.Contains(e.Message, ", but the work may never end") {
		tags |= Stuck
	}
	return tags
}
