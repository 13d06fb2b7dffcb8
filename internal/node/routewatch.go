package node

import (
	"context"
	"errors"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/wire/op"
)

// afterPollKey is the context key for a function that a program's own route runs after each poll of a watch or a feed.
// It gets the key of the polled grain, and ends the request's context if the rules no longer admit the user.
type afterPollKey struct{}

// checkPoll returns the error of a poll that has ended with err. It withholds the result from a request that has lost its
// access, however the handler would pass it on. A context that outlasts its request is not affected.
func checkPoll(ctx context.Context, key string, err error) error {
	afterPoll, ok := ctx.Value(afterPollKey{}).(func(key string))
	if !ok || (err != nil && !errors.Is(err, failure.Refused)) { // other errors say nothing about the state
		return err
	}
	afterPoll(key)
	if ctx.Err() != nil {
		return op.GaveUp(ctx)
	}
	return err
}
