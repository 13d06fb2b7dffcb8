package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/handles"
)

// pay makes a transfer at most once, however often it is called with the same id.
// If it returns nil, the money was sent. If it returns a refusal, nothing was sent.
// PURGED means that an earlier try has run, and that its result was erased.
// After any other error, an earlier try may have succeeded, so keep the id
// and call it again later.
func pay(ctx context.Context, cluster handles.Invoker, id, from string, p Payment) error {
	for delay := 50 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		try, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := AccountAt(cluster, from).IdempotencyKey(id).Transfer(try, p)
		cancel()
		if !worthRetrying(err) {
			return err
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return fmt.Errorf("transfer %s may have been made: %w", id, ctx.Err())
		}
	}
}

// worthRetrying reports whether the outcome is unknown or the failure is temporary.
func worthRetrying(err error) bool {
	if errors.Is(err, failure.Refused) || errors.Is(err, failure.Purged) { // every retry would get the same error
		return false
	}
	if e, ok := errors.AsType[*failure.Error](err); ok && e.Retryable() {
		return true
	}
	return failure.OutcomeOf(err) == failure.Unknown
}
