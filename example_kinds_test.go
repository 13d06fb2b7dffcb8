package quern_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/examples/wallet"
	"github.com/quern-io/quern/grains"
)

// This example serves a generated kind, and calls one of its grains.
func Example_kinds() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "quern-example-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := quern.Open(ctx, quern.Config{
		DataDir: dir,
		Kinds:   []*grains.Kind{wallet.NewAccountKind()},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(context.WithoutCancel(ctx)) // even if ctx is canceled

	alice := wallet.AccountAt(node, "alice")
	cents, err := alice.IdempotencyKey("order-17").Deposit(ctx, 100)
	fmt.Println(cents, err)

	err = alice.Pay(ctx, wallet.Payment{To: "bob", Cents: 500})
	switch {
	case errors.Is(err, wallet.BadAmount):
		fmt.Println("refused, and nothing has changed")
	case quern.OutcomeOf(err) == quern.Unknown:
		fmt.Println("may have been applied")
	}
	// Output:
	// 100 <nil>
	// refused, and nothing has changed
}
