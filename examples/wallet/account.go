// Package wallet has the kind, the workflow and the queue that the documentation of Quern's packages
// uses. It is an example, and can change in any release.
package wallet

import (
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

// Account is the state. A grain that was never written has the zero value.
//
//quern:kind
type Account struct{ Cents int64 }

// Payment is the request of Pay.
type Payment struct {
	To    string
	Cents int64
}

// BadAmount is a refusal. Any error undoes the handler's changes.
const BadAmount = failure.Refusal("BAD_AMOUNT")

// Deposit is a write, because it takes a Turn.
func (a *Account) Deposit(_ *grains.Turn, cents int64) int64 {
	a.Cents += cents
	return a.Cents
}

// Pay sends a message, which runs Deposit on another grain.
func (a *Account) Pay(t *grains.Turn, p Payment) error {
	if p.Cents <= 0 || p.Cents > a.Cents {
		return BadAmount
	}
	a.Cents -= p.Cents
	SendToAccount(t, p.To).Deposit(p.Cents)
	return nil
}

// Balance is a read, because it takes a View.
func (a *Account) Balance(*grains.View) int64 { return a.Cents }

// ByCents returns the grain's value in an index.
//
//quern:index
func (a *Account) ByCents() int64 { return a.Cents }
