// Command reports is a node with orders that have indexes and an upgrade. If the variable REPORTS_URL holds
// the URL of a PostgreSQL database, it keeps a table there equal to the orders.
package main

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

import (
	"context"
	"log/slog"
	"net/http"
	"os"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

var orders = NewOrderKind().TrackChanges()

func main() { serve.Program{Kinds: []*grains.Kind{orders}, Start: start}.Main() }

func start(ctx context.Context, node *quern.Node) (http.Handler, error) {
	if url := os.Getenv("REPORTS_URL"); url != "" {
		go keepProjecting(ctx, node, url)
	}
	return nil, nil //nolint:nilnil // the program serves no pages
}

// keepProjecting starts project again whenever it returns, until ctx ends.
func keepProjecting(ctx context.Context, node *quern.Node, url string) {
	for ctx.Err() == nil {
		if err := project(ctx, node, url); err != nil && ctx.Err() == nil {
			slog.ErrorContext(ctx, "the projection has failed", slog.Any("err", err))
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
}
