package quern_test

import (
	"context"
	"fmt"
	"log"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

type Account struct{ Cents int64 }

const NoFunds = failure.Refusal("NO_FUNDS")

var (
	Change  = grains.Write[int64, int64]("Account", "Change").Refuses(NoFunds)
	Balance = grains.Read[struct{}, int64]("Account", "Balance")
	Changes = grains.NewFeed[int64]("Account", "changes")
	ByCents = grains.NewIndex[Account, int64]("Account", "ByCents")
)

func (a *Account) Change(t *grains.Turn, cents int64) (int64, error) {
	if a.Cents+cents < 0 {
		return 0, NoFunds
	}
	a.Cents += cents
	Changes.Append(t, cents)
	return a.Cents, nil
}

func (a *Account) Balance(*grains.View, struct{}) (int64, error) { return a.Cents, nil }

var accounts = grains.New("Account",
	grains.OnWrite(Change, (*Account).Change),
	grains.OnRead(Balance, (*Account).Balance),
	grains.OnIndex(ByCents, func(a *Account) []int64 { return []int64{a.Cents} }),
).Keeps(Changes)

// This example declares a kind by hand, without the generator.
func Example_declarations() {
	ctx := context.Background()
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{accounts}})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	fmt.Println(Change.IdempotencyKey("order-17").Call(ctx, node, "alice", 100))
	fmt.Println(Balance.Call(ctx, node, "alice", struct{}{}))
	fmt.Println(ByCents.Sum(ctx, node, ""))
	// Output:
	// 100 <nil>
	// 100 <nil>
	// 100 <nil>
}
