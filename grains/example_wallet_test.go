package grains_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/examples/wallet"
	"github.com/quern-io/quern/grains"
)

// openInMemory starts a node that stores nothing on disk.
func openInMemory(ctx context.Context, kinds ...*grains.Kind) *quern.Node {
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: kinds})
	if err != nil {
		log.Fatal(err)
	}
	return node
}

// Package wallet has the kind from the overview. Its handler Pay sends a message, and a watch sees it arrive.
func Example() {
	ctx := context.Background()
	node := openInMemory(ctx, wallet.NewAccountKind())
	defer node.Close(ctx)

	alice := wallet.AccountAt(node, "alice")
	cents, err := alice.IdempotencyKey("order-17").Deposit(ctx, 100)
	fmt.Println(cents, err)
	fmt.Println(alice.Pay(ctx, wallet.Payment{To: "bob", Cents: 30}))

	for cents, err := range wallet.AccountAt(node, "bob").WatchBalance(ctx) {
		if cents > 0 || err != nil {
			fmt.Println(cents, err)
			break
		}
	}
	// Output:
	// 100 <nil>
	// <nil>
	// 30 <nil>
}

func ExampleIndex() {
	ctx := context.Background()
	node := openInMemory(ctx, wallet.NewAccountKind())
	defer node.Close(ctx)
	for key, cents := range map[string]int64{"alice": 100, "bob": 30, "carol": 70} {
		if _, err := wallet.AccountAt(node, key).Deposit(ctx, cents); err != nil {
			log.Fatal(err)
		}
	}

	rich := wallet.AccountIndexes.ByCents.Where("", ">=", 50)
	for match, err := range rich.Scan(ctx, node, grains.Range[int64]{}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(match.Key, match.State.Cents)
	}
	fmt.Println(rich.Sum(ctx, node, ""))
	// Output:
	// carol 70
	// alice 100
	// 170 <nil>
}

// Alice cannot pay, so Carol gets nothing either.
func Example_transaction() {
	ctx := context.Background()
	node := openInMemory(ctx, wallet.NewAccountKind())
	defer node.Close(ctx)

	txn := node.Txn("alice")
	wallet.AccountIn(txn, "carol").Deposit(5)
	wallet.AccountIn(txn, "alice").Pay(wallet.Payment{To: "bob", Cents: 30})
	err := txn.Commit(ctx)

	fmt.Println(errors.Is(err, wallet.BadAmount))
	fmt.Println(wallet.AccountAt(node, "carol").Balance(ctx))
	// Output:
	// true
	// 0 <nil>
}
