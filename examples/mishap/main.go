// Command mishap runs a node with bank accounts, and has a bad release that damages some of them.
// docs/guide/history.md shows how to repair the damage.
package main

import (
	"os"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

// Account is the state of one account.
type Account struct{ Cents int64 }

// The methods of an account. Each returns the new balance.
var (
	Deposit  = grains.Write[int64, int64]("Account", "Deposit")
	Withdraw = grains.Write[int64, int64]("Account", "Withdraw")
)

func (a *Account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
	a.Cents += cents
	return a.Cents, nil
}

func (a *Account) Withdraw(_ *grains.Turn, cents int64) (int64, error) {
	a.Cents -= cents
	return a.Cents, nil
}

// badWithdraw is Withdraw with two characters swapped.
func (a *Account) badWithdraw(_ *grains.Turn, cents int64) (int64, error) {
	a.Cents = -cents
	return a.Cents, nil
}

func accounts(release string) *grains.Kind {
	withdraw := (*Account).Withdraw
	if release == "bad" {
		withdraw = (*Account).badWithdraw
	}
	return grains.New("Account", grains.OnWrite(Deposit, (*Account).Deposit), grains.OnWrite(Withdraw, withdraw))
}

func main() { serve.Main(accounts(os.Getenv("RELEASE"))) }
