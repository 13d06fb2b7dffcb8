// Command patterns is a node with small kinds that the guide shows: transfers by message, periodic work, a chat
// room with collections, and timelines that subscribe to authors.
package main

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/serve"
)

func main() {
	billing := Billing{Invoice: func(ctx context.Context, id, customer string, term Term) (string, error) {
		slog.InfoContext(ctx, "invoice", slog.String("id", id), slog.String("customer", customer), slog.Time("until", term.To))
		return id, nil
	}}
	serve.Main(accounts, subscriptions(billing), rooms, authors, timelines)
}
