// Command account runs a node with bank accounts whose state is a Go struct. See docs/guide/grains.md
// for a walkthrough.
package main

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

// Account is the state of one account. The grain's key is the customer's name.
type Account struct{ Cents int64 }

// The methods of an account, with their request and reply types.
var (
	Deposit  = grains.Write[int64, int64]("Account", "Deposit")
	Withdraw = grains.Write[int64, int64]("Account", "Withdraw")
	Balance  = grains.Read[struct{}, int64]("Account", "Balance")
)

// The refusals of an account.
const (
	BadAmount = failure.Refusal("BAD_AMOUNT")
	NoFunds   = failure.Refusal("NO_FUNDS")
)

func (a *Account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
	if cents < 0 {
		return 0, BadAmount
	}
	a.Cents += cents
	return a.Cents, nil
}

func (a *Account) Withdraw(_ *grains.Turn, cents int64) (int64, error) {
	if cents < 0 {
		return 0, BadAmount
	}
	if a.Cents < cents {
		return 0, NoFunds.Refuse("balance is %d cents", a.Cents)
	}
	a.Cents -= cents
	return a.Cents, nil
}

func (a *Account) Balance(_ *grains.View, _ struct{}) (int64, error) { return a.Cents, nil }

var accounts = grains.New("Account",
	grains.OnWrite(Deposit, (*Account).Deposit),
	grains.OnWrite(Withdraw, (*Account).Withdraw),
	grains.OnRead(Balance, (*Account).Balance))

func main() { serve.Main(accounts) }
