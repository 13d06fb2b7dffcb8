// Command mishap runs a node with bank accounts, and has a bad release that damages some of them.
// docs/guide/history.md shows how to repair the damage.
package main

import (
	"os"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

// badRelease stands in for the deployment of other code.
var badRelease = os.Getenv("RELEASE") == "bad"

// Account is the state of one account.
//
//quern:kind
type Account struct{ Cents int64 }

// Deposit returns the new balance.
func (a *Account) Deposit(_ *grains.Turn, cents int64) int64 {
	a.Cents += cents
	return a.Cents
}

// Withdraw returns the new balance. The bad release has swapped two characters.
func (a *Account) Withdraw(_ *grains.Turn, cents int64) int64 {
	if badRelease {
		a.Cents = -cents
	} else {
		a.Cents -= cents
	}
	return a.Cents
}

func main() { serve.Program{Kinds: []*grains.Kind{NewAccountKind()}}.Main() }
