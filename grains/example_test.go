package grains_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// Account is the state of one account. The grain's key is the customer's name.
type Account struct{ Cents int64 }

// The methods of an account, with their request and reply types.
var (
	Deposit  = grains.Write[int64, int64]("Account", "Deposit")
	Withdraw = grains.Write[int64, int64]("Account", "Withdraw")
)

// NoFunds is returned if the balance is too low.
const NoFunds = failure.Refusal("NO_FUNDS")

func (a *Account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
	a.Cents += cents
	return a.Cents, nil
}

func (a *Account) Withdraw(_ *grains.Turn, cents int64) (int64, error) {
	if a.Cents < cents {
		return 0, NoFunds.Refuse("balance is %d cents", a.Cents)
	}
	a.Cents -= cents
	return a.Cents, nil
}

var accountKind = grains.New("Account",
	grains.OnWrite(Deposit, (*Account).Deposit),
	grains.OnWrite(Withdraw, (*Account).Withdraw))

// This example declares a kind by hand, without the generator.
func ExampleNew() {
	ctx := context.Background()
	node, err := quern.Open(ctx, quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{accountKind}})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer node.Close(ctx)

	fmt.Println(Deposit.Call(ctx, node, "alice", 100))
	for range 2 { // the second call is a retry
		fmt.Println(Withdraw.IdempotencyKey("order-17").Call(ctx, node, "alice", 70))
	}
	_, err = Withdraw.Call(ctx, node, "alice", 70)
	fmt.Println(errors.Is(err, NoFunds), err)
	// Output:
	// 100 <nil>
	// 30 <nil>
	// 30 <nil>
	// true quern: NO_FUNDS: balance is 30 cents
}
