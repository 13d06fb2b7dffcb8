// Command firstgrain runs a node with one user-defined kind, a bank account.
package main

import (
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

//quern:kind
type Account struct{ Balance int64 }

func (a *Account) Deposit(_ *grains.Turn, cents int64) int64 {
	a.Balance += cents
	return a.Balance
}

func main() { serve.Program{Kinds: []*grains.Kind{NewAccountKind()}}.Main() }
