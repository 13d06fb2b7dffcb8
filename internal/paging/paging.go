// Package paging has what the nodes and the clients share about pagination: the form of cursors, and the iteration over pages.
package paging

import (
	"context"
	"errors"
	"iter"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
)

// retryTimeout is how long a page is retried while it is temporarily unavailable.
const retryTimeout = 30 * time.Second

// ErrClosed is the cause of a read that has failed because its client or its embedded node is closed. No retry can help, whatever the failure's reason.
var ErrClosed = errors.New("paging: the client or the node is closed")

// Pages yields all pages in order, and stops after an error. The given function takes a cursor,
// and returns the page that follows the cursor, together with the next cursor. After the last
// page, the next cursor is empty. If the function fails temporarily, it is retried.
//
// From the third page on, each page is prefetched while the caller uses the previous page. The
// second page is not prefetched, because many callers want only the first page.
func Pages[P any](ctx context.Context, read func(ctx context.Context, after string) (page P, next string, err error)) iter.Seq2[P, error] {
	return func(yield func(P, error) bool) {
		var ahead chan *result[P] // receives the prefetched page; nil if there is no prefetch
		ctx, cancel := context.WithCancel(ctx)
		defer func() {
			cancel()
			if ahead != nil {
				<-ahead
			}
		}()
		first := true
		for got := fetch(ctx, read, ""); ; first = false {
			if !first && got.next != "" {
				ahead = make(chan *result[P], 1)
				go func(to chan<- *result[P], after string) { to <- fetch(ctx, read, after) }(ahead, got.next)
			}
			if !yield(got.page, got.err) || got.next == "" {
				return
			}
			if ahead == nil {
				got = fetch(ctx, read, got.next)
			} else {
				got, ahead = <-ahead, nil
			}
		}
	}
}

type result[P any] struct {
	page P
	next string // empty after an error
	err  error
}

// fetch reads one page, and retries temporary failures for up to retryTimeout.
func fetch[P any](ctx context.Context, read func(context.Context, string) (P, string, error), after string) *result[P] {
	began := time.Now()
	pauses := backoff.New(50*time.Millisecond, time.Second)
	for {
		page, next, err := read(ctx, after)
		if err == nil {
			return &result[P]{page, next, nil}
		}
		e, ok := errors.AsType[*failure.Error](err)
		if !ok || errors.Is(err, ErrClosed) || (!e.Retryable() && e.Outcome() != failure.Unknown) || time.Since(began) > retryTimeout {
			return &result[P]{page, "", err}
		}
		if !wake.After(max(pauses.Next(), e.RetryAfter), ctx.Done()) {
			return &result[P]{page, "", err}
		}
	}
}
