package actors

import (
	"errors"
	"log/slog"
	"time"

	"github.com/quern-io/quern/actors/internal/host"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/kind"
)

// Delays that a rejected caller is asked to wait before it retries.
const (
	fullRetryAfter    = 20 * time.Millisecond
	refusedRetryAfter = time.Second
)

var (
	errStopping  = host.ErrStopping
	errNotOwner  = failure.New(failure.NotOwner, "this node does not own the key's shard").After(fullRetryAfter)
	errGivenUp   = failure.New(failure.Canceled, "canceled by the caller; the operation's request was withdrawn")
	errShardFull = failure.New(failure.Overloaded, "too many operations are waiting on this key's shard; try again later").After(fullRetryAfter)
	// errMemoryFull is returned if too few of a shard's resident grains can be evicted.
	errMemoryFull = failure.New(failure.Overloaded,
		"too many held locks and open sessions in memory on this key's shard; release some, or raise the node's resident limit").After(time.Second)
	errWindow = failure.New(failure.Overloaded,
		"too many operations in the session are unfinished; try again after the client has acknowledged the oldest results").After(fullRetryAfter)
	errSessionFull = failure.New(failure.Overloaded,
		"the results stored for this session's retries are too large; try again after the client has acknowledged the oldest ones").After(fullRetryAfter)
	errSessionsFull = failure.New(failure.Overloaded, "too many sessions on the shard: limit 8192; try again later").After(time.Minute)
	errParkFull     = failure.New(failure.Overloaded, "too many waiting operations on this node; try again later").After(time.Second)
	errNoSession    = failure.New(failure.SessionExpired, "unknown session: it has expired or was closed; open a new one")
	errSettledAhead = failure.New(failure.InvalidField, "the list of numbers that the operation settles out of order is malformed or too long")
	errSettled      = failure.New(failure.SessionExpired, "the client has already reported this operation as finished, so its result is no longer stored")
)

// isNoAnswer reports whether err is a failure of the runtime rather than a result of the handler.
// Such an error reveals nothing about the state, and is not kept for retries, except by sessions.refuseAsSlow.
func isNoAnswer(err error) bool {
	e, ok := err.(*failure.Error)
	if !ok {
		_, begins := err.(*slowCall)
		return err != nil && !begins
	}
	switch e.Reason {
	case failure.HandlerFailed, failure.OutcomeUnknown, failure.Overloaded, failure.NotOwner, failure.Moving,
		failure.Stopping, failure.UnknownMethod, failure.StoreUnavailable, failure.StateTooNew, failure.Deadlock, failure.Slow, failure.Denied,
		failure.ReadOnly, failure.IndexNotReady:
		return true
	default:
		return e.Cause == kind.ErrUnreadable //nolint:errorlint // kinds set it bare
	}
}

// reported reports whether the store has already logged the cause of an error. Reads fail immediately
// while a lane's server is down, so logging each of them would flood the log.
func reported(err error) bool {
	var logged interface{ Logged() bool }
	return errors.As(err, &logged) && logged.Logged()
}

// logFailedRead logs a failed read of the shard's records, unless the store has reported the cause.
func (s *shard) logFailedRead(message string, err error) {
	if !reported(err) {
		s.rt.log.Warn(message, slog.Any("shard", s.id), slog.Any("err", err)) //nolint:sloglint // all callers pass constants
	}
}
