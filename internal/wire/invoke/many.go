package invoke

import (
	"errors"
	"strings"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// AddFailure converts the error of the key at index into an entry of an AddMany reply.
func AddFailure(index int, err error) *quernv1.AddManyFailure {
	f := &quernv1.AddManyFailure{Index: uint32(index), Message: err.Error(), Unknown: failure.OutcomeOf(err) == failure.Unknown}
	if e, ok := errors.AsType[*failure.Error](err); ok {
		f.Reason, f.Message = e.Reason.String(), e.Message
	}
	f.Message = strings.ToValidUTF8(f.Message, "\uFFFD") // invalid UTF-8 would make the whole reply fail to encode
	return f
}

// AddFailed is the inverse of [AddFailure]. It rebuilds the error from the reason and message in
// the reply.
func AddFailed(f *quernv1.AddManyFailure) *failure.Error {
	reason, known := failure.ParseReason(f.GetReason())
	if !known && !f.GetUnknown() {
		reason = failure.ConditionFailed // substitute a known reason that also has the outcome NotDone
	}
	e := &failure.Error{Reason: reason, Message: f.GetMessage()}
	if reason == failure.ReadOnly { // the reply has no field for tags
		return tag.ReadOnly.On(e)
	}
	return e
}
