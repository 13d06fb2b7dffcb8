package workflow_test

import (
	"context"
	"fmt"
	"log"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/examples/wallet"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// openInMemory starts a node that stores nothing on disk.
func openInMemory(ctx context.Context, kinds ...*grains.Kind) *quern.Node {
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: kinds})
	if err != nil {
		log.Fatal(err)
	}
	return node
}

// printedCards stands in for a payment provider.
type printedCards struct{}

func (printedCards) Charge(_ context.Context, _, customer string, cents int64) error {
	fmt.Println("charging", customer, cents)
	return nil
}

// Package wallet has the workflow from the overview.
func Example() {
	ctx := context.Background()
	node := openInMemory(ctx, wallet.NewAccountKind(), wallet.NewTopUpKind(printedCards{}))
	defer node.Close(ctx)

	run := wallet.TopUpAt(node, "order-17")
	if _, err := run.Start(ctx, wallet.Payment{To: "alice", Cents: 100}); err != nil {
		log.Fatal(err)
	}
	if _, err := run.Confirm(ctx); err != nil {
		log.Fatal(err)
	}
	cents, err := run.Wait(ctx)
	fmt.Println(cents, err)
	// Output:
	// charging alice 100
	// 100 <nil>
}

func ExampleQueue() {
	bonuses := wallet.NewBonusesKind(workflow.Limits{Total: workflow.Limit{Running: 5}})
	ctx := context.Background()
	node := openInMemory(ctx, wallet.NewAccountKind(), bonuses)
	defer node.Close(ctx)

	job := workflow.Job[wallet.Payment]{Request: wallet.Payment{To: "bob", Cents: 5}}
	_, err := wallet.BonusesAt(node, "main").Add(ctx, job)
	if err != nil {
		log.Fatal(err)
	}
	for cents, err := range wallet.AccountAt(node, "bob").WatchBalance(ctx) {
		if cents > 0 || err != nil {
			fmt.Println(cents, err)
			break
		}
	}
	// Output: 5 <nil>
}
