// Command shop sells tickets. Start it, and open http://localhost:8080:
//
//	go run ./examples/shop
//
// If the variable SHOP_REPORTS holds the URL of a PostgreSQL database, the shop keeps a table of its orders
// there. docs/guide/shop.md explains the code.
package main

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/serve"
)

func main() {
	serve.Program{Kinds: []*grains.Kind{events, customers, orders(pretend)}, Start: start}.Main()
}

func start(ctx context.Context, node *quern.Node) (http.Handler, error) {
	if url := os.Getenv("SHOP_REPORTS"); url != "" {
		go repeat(ctx, time.Second, func() error { return project(ctx, node, url) })
	}
	go repeat(ctx, time.Minute, func() error { return warnUnpaid(ctx, node, time.Now(), slog.Default()) })
	_, err := Open.Call(ctx, node, "gala", Event{"Winter gala", 30_00, make([]Seat, 60)})
	return site{node}.routes(node.Web(open...)), err
}

// warnUnpaid logs the orders that have been unpaid for an hour, oldest first.
func warnUnpaid(ctx context.Context, node handles.Invoker, now time.Time, log *slog.Logger) error {
	for order, err := range Unpaid.Scan(ctx, node, grains.Range[time.Time]{To: new(now.Add(-time.Hour))}) {
		if err != nil {
			return err
		}
		log.WarnContext(ctx, "an order is unpaid", slog.String("key", order.Key))
	}
	return nil
}

// repeat runs a job after each pause, until ctx ends.
func repeat(ctx context.Context, pause time.Duration, job func() error) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if err := job(); err != nil && ctx.Err() == nil {
			slog.ErrorContext(ctx, "a job has failed", slog.Any("err", err))
		}
	}
}

// pretend stands in for a payment provider. It takes a second, and declines more than 200 euros.
func pretend(ctx context.Context, _ string, cents int64) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(time.Second):
	}
	if cents > 200_00 {
		return Declined
	}
	return nil
}
