// Command patterns is a node with small kinds that the guide shows: transfers by message, periodic work, a chat
// room with collections, data that expires, timelines that subscribe to authors, and a workflow.
package main

import (
	"context"
	"log/slog"

	"github.com/quern-io/quern/serve"
	"github.com/quern-io/quern/workflow"
)

func main() {
	billing := Billing{Invoice: func(ctx context.Context, id, customer string, term Term) (string, error) {
		slog.InfoContext(ctx, "invoice", slog.String("id", id), slog.String("customer", customer), slog.Time("until", term.To))
		return id, nil
	}}
	cards := Cards{
		Charge: func(a *workflow.Attempt, _ Sale) (string, error) { return a.ID(), nil },
		Refund: func(*workflow.Attempt, string) (none struct{}, _ error) { return none, nil },
	}
	serve.Main(accounts, subscriptions(billing), rooms, logins, meters, authors, timelines, purchases(cards))
}
