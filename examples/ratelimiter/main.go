// Command ratelimiter limits the number of requests per user in each time window. Any number of
// processes can share the limit, because each counter has a single writer.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/handles"
)

// limiter allows a limited number of requests per window. Windows start at multiples of their
// length on the caller's clock, so a burst that straddles two windows can reach twice the limit.
type limiter struct {
	counter func(key string) quern.Counter // Node.Counter or Client.Counter
	limit   int64
	window  time.Duration
}

// allow reports whether user may make another request now. If allow returns an error, the caller
// decides whether to allow or reject the request.
func (l limiter) allow(ctx context.Context, user string, now time.Time) (bool, error) {
	window := now.Truncate(l.window)
	used := l.counter(fmt.Sprintf("limit:{%s}:%d", user, window.Unix()))
	count, err := used.AddBounded(ctx, 1, handles.AddOptions{Max: &l.limit})
	switch {
	case errors.Is(err, quern.Limit):
		return false, nil
	case err != nil:
		return false, err
	case count.Value == 1:
		// The first request of a window sets the counter to expire after the window ends. If
		// setting the expiry fails, the only harm is that an old counter is left behind.
		_, err = used.Expire(ctx, 2*l.window)
	}
	return true, err
}

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer) (err error) {
	// The memory store is enough, because losing the counts in a restart does no harm.
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory})
	if err != nil {
		return err
	}
	// Close finishes the calls in progress, even if a signal has canceled ctx.
	defer func() { err = errors.Join(err, node.Close(context.WithoutCancel(ctx))) }()

	l := limiter{counter: node.Counter, limit: 3, window: time.Minute}
	now := time.Now().Truncate(time.Minute)
	for _, asked := range []struct {
		user string
		at   time.Time
	}{{"ann", now}, {"ann", now}, {"ann", now}, {"ann", now}, {"bob", now}, {"ann", now.Add(time.Minute)}} {
		allowed, err := l.allow(ctx, asked.user, asked.at)
		if err != nil {
			return err
		}
		if _, err := fmt.Fprintf(out, "%s in minute %v: %t\n", asked.user, asked.at.Sub(now).Minutes(), allowed); err != nil {
			return err
		}
	}
	return nil
}
