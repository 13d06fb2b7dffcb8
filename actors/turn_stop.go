package actors

import "github.com/quern-io/quern/internal/kind"

// stop says why a handler has returned. Every value except hasResult means that there is no result yet.
//
// Four drivers run handlers on the shard: an operation (shard.hasToWait), a batch's command (needsOperation), a
// message (mail.handle) and a transaction's step (stepRun.ran). Each switches over all values without a default, and
// so does shard.expireUserGrain. The linter therefore names every place that does not handle a new value.
type stop uint8

const (
	hasResult   stop = iota // the error, or nil, is the result
	parks                   // the call waits for a lock or a change; the error is a *Parked
	runsSlow                // a slow handler must run off the shard; the error is a kind.Slow
	runsQuery               // a query method must run off the shard; the error is a kind.Query
	lacksEntry              // the handler needs entries that are not in memory; the error is a kind.Rerun
	lacksInbox              // the grain's inbox is not in memory
	lacksRoom               // a recipient has no room; the error is a *noRoom
	needsSingle             // the command cannot run as part of a batch
)

// stopOf classifies the error of shard.runHandler. It is small enough to be inlined.
func stopOf(err error) stop {
	if err == nil {
		return hasResult
	}
	return stopOfError(err)
}

//nolint:errorlint // these errors are never wrapped
func stopOfError(err error) stop {
	switch err.(type) {
	case *Parked:
		return parks
	case kind.Query:
		return runsQuery
	case kind.Rerun:
		return lacksEntry
	case kind.Slow:
		return runsSlow
	case *noRoom:
		return lacksRoom
	}
	switch err {
	case errInboxUnread:
		return lacksInbox
	case kind.ErrMail, kind.ErrDeferred:
		return needsSingle
	default:
		return hasResult
	}
}

// slowOf returns the handler of an error whose stop is runsSlow, runsQuery or lacksEntry.
func slowOf(err error) kind.Slow {
	handler, _ := err.(kind.Slow)
	return handler
}
