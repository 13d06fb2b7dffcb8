package invoke

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/internal/paging"
	"github.com/quern-io/quern/internal/sys/backoff"
	"github.com/quern-io/quern/internal/sys/wake"
	quernv1 "github.com/quern-io/quern/messages/quern/v1"
)

// KeyPage is the default and the largest size of a page of keys or matches. It is large because every page has to
// read all shards.
const KeyPage = 10_000

// firstFound is the size of a query's first page. Later pages grow, because many callers need only the
// first matches.
const firstFound = 100

// FindGrains yields the matches of a query, from all its pages; see KeyService.Find. The limit and the offset of
// the request apply only to the first page. An error ends the iteration.
//
// A request without a limit is a loop, which yields a grain only for the values that it had when the loop first met it.
func FindGrains(ctx context.Context, to Invoker, in *quernv1.KeyServiceFindRequest) iter.Seq2[*quernv1.FoundGrain, error] {
	return func(yield func(*quernv1.FoundGrain, error) bool) {
		method := KeyFind
		if len(in.GetWhere()) > 0 {
			method = KeyFindWhere
		}
		limit := min(cmp.Or(in.GetLimit(), firstFound), KeyPage)
		var lasting error // is kept from paging.Pages, which would retry it
		pages := paging.Pages(ctx, func(ctx context.Context, after string) ([]*quernv1.FoundGrain, string, error) {
			q, out := proto.CloneOf(in), new(quernv1.KeyServiceFindResponse)
			q.After, q.Limit = cmp.Or(after, in.GetAfter()), limit
			q.LaterValues = in.GetLimit() == 0 && paging.CanMove(in)
			if after != "" {
				q.Where = slices.DeleteFunc(q.Where, func(c *quernv1.IndexCondition) bool { return c.GetOperator() == "skip" })
			}
			switch err := to.Invoke(ctx, &Operation{Method: method, Request: q, Reply: out}); {
			case outlastsRetries(err):
				lasting = err
				return nil, "", nil
			case err != nil:
				return nil, "", err
			}
			limit = min(10*limit, KeyPage)
			paging.AddCursors(out, in.GetBackward())
			return out.GetGrains(), out.GetNext(), nil
		})
		met := make(paging.Met)
		for page, err := range pages {
			if err != nil {
				yield(nil, err)
				return
			}
			for _, g := range page {
				if met.Admit(g) && !yield(g, nil) {
					return
				}
			}
		}
		if lasting != nil {
			yield(nil, lasting)
		}
	}
}

// outlastsRetries reports whether a query has failed because an index is not ready, or because this program is too old
// for a state. If only the node is too old, the error has a RetryAfter.
func outlastsRetries(err error) bool {
	e, _ := errors.AsType[*failure.Error](err)
	return e != nil && (e.Reason == failure.IndexNotReady || (e.Reason == failure.StateTooNew && e.RetryAfter == 0))
}

const (
	// A follower that has caught up, or whose request has failed, pauses for firstPause. The pause doubles
	// while nothing changes, up to idleFactor times the duration of a request, but to at least usualPause
	// and at most longestPause. So an idle follower costs little even where a request is expensive.
	firstPause   = 50 * time.Millisecond
	usualPause   = time.Second
	longestPause = 5 * time.Second
	idleFactor   = 200
	// renewEvery is how often an idle follower gets a new cursor.
	renewEvery = time.Minute
	// changesTimeout limits one request, so that a node that hangs does not stop the follower.
	changesTimeout = 30 * time.Second
)

// FollowChanges yields the pages of KeyService.Changes until an error is not temporary. It omits an
// empty page, unless the page is the first to catch up or the last one is a minute old.
func FollowChanges(ctx context.Context, to Invoker, in *quernv1.KeyServiceChangesRequest) iter.Seq2[*quernv1.KeyServiceChangesResponse, error] {
	return func(yield func(*quernv1.KeyServiceChangesResponse, error) bool) {
		after, pause := in.GetAfter(), firstPause
		caughtUp, yielded := false, time.Now()
		var retried error // the failure of the last request
		for {
			began := time.Now()
			page, err := readChanges(ctx, to, in, after)
			lastPause := usualPause
			if err == nil {
				lastPause = min(max(idleFactor*time.Since(began), usualPause), longestPause)
			}
			if err != nil && ctx.Err() != nil {
				yield(nil, followerEnded(ctx, retried))
				return
			}
			if err != nil && !mayPass(err) {
				yield(nil, err)
				return
			}
			retried = err
			changed := len(page.GetChanges()) > 0
			if err == nil {
				after = page.GetCursor()
			}
			if err == nil && (changed || (page.GetCaughtUp() && !caughtUp) || time.Since(yielded) >= renewEvery) {
				caughtUp, yielded = page.GetCaughtUp(), time.Now()
				if !yield(page, nil) {
					return
				}
			}
			if changed {
				pause = firstPause
			}
			if changed && !caughtUp {
				continue
			}
			if !wake.After(pause, ctx.Done()) {
				yield(nil, followerEnded(ctx, retried))
				return
			}
			pause = backoff.Grow(pause, firstPause, lastPause)
		}
	}
}

// followerEnded returns the error for a follower whose context is done. If its deadline has passed while it
// was repeating a request, the error includes the failure of that request.
func followerEnded(ctx context.Context, retried error) error {
	switch {
	case !errors.Is(context.Cause(ctx), context.DeadlineExceeded):
		return ctx.Err()
	case retried == nil:
		return context.DeadlineExceeded
	default:
		return fmt.Errorf("%w; the last request failed: %w", context.DeadlineExceeded, retried)
	}
}

func readChanges(ctx context.Context, to Invoker, in *quernv1.KeyServiceChangesRequest, after string) (*quernv1.KeyServiceChangesResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, changesTimeout)
	defer cancel()
	q, out := proto.CloneOf(in), new(quernv1.KeyServiceChangesResponse)
	q.After = after
	if err := to.Invoke(ctx, &Operation{Method: KeyChanges, Request: q, Reply: out}); err != nil {
		return nil, err
	}
	return out, nil
}

// mayPass reports whether a follower should repeat a request that has failed. An embedded node that is
// closing fails with STOPPING for good; a client reports a stopping node as UNREACHABLE.
func mayPass(err error) bool {
	e, ok := errors.AsType[*failure.Error](err)
	if !ok {
		return errors.Is(err, context.DeadlineExceeded)
	}
	if e.Reason == failure.Stopping || e.Reason == failure.IndexNotReady || e.Reason == failure.Internal || errors.Is(err, paging.ErrClosed) {
		return false
	}
	return e.Retryable() || e.Outcome() == failure.Unknown
}
