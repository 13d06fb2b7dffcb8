// Command patterns is a node with the kinds of docs/patterns.md: transfers between accounts,
// a saga with a timeout, periodic work, and a state whose type has changed. It also has the chat
// room of docs/grains.md and the timelines of docs/live.md.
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
	serve.Main(accounts, seats, bookings, subscriptions(billing), customers, rooms, authors, timelines)
}
