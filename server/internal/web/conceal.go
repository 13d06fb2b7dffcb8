package web

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/cause/tag"
)

const (
	textFailed      = "the request has failed; the cause is in the server's log"
	textUnavailable = "the request cannot be served now; try again"
	textUnknown     = "the request may or may not have been applied"
	textBlocked     = "blocked by an operator"
)

// Conceal returns an error as the whole web may see it. A message that describes the request stays. One that
// describes the program or the cluster is replaced, because it may have a handler's own text, the key of another
// user's grain, or an address. Conceal logs such a message, with the given source, unless the failure is temporary.
func Conceal(ctx context.Context, log *slog.Logger, source string, e *failure.Error) *failure.Error {
	shown := *e
	switch e.Reason {
	case failure.HandlerFailed, failure.Internal, failure.Deadlock, failure.Slow:
		log.ErrorContext(ctx, "a request from the web has failed", slog.String("route", source), slog.Any("err", e))
		shown.Message = textFailed
	case failure.NotOwner, failure.Moving, failure.Unreachable, failure.StoreUnavailable, failure.StateTooNew,
		failure.IndexNotReady, failure.ReadOnly:
		shown.Message = textUnavailable
	case failure.OutcomeUnknown:
		shown.Message = textUnknown
	case failure.Denied:
		if !tag.Blocked.In(e) {
			return e
		}
		shown.Message = textBlocked
	default:
		return e
	}
	return &shown
}
