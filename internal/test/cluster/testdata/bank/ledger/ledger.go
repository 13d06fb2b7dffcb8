// Package ledger defines a kind whose grains pay each other with messages. The payments from one
// account to another are numbered from 1, so the payee can detect a payment that is lost, repeated
// or out of order.
package ledger

import (
	"fmt"

	"github.com/quern-io/quern/grains"
)

// Account is the state of a grain.
type Account struct {
	// Received counts the payments that have arrived, by payer.
	Received map[string]int64
	// Sent counts the payments that were made, by payee.
	Sent map[string]int64
	// Wrong describes the first payment that arrived out of sequence.
	Wrong string
}

type payment struct {
	From   string
	Number int64
}

var (
	// Pay sends a payment to the account that the request names, and returns the payment's number.
	Pay = grains.Write[string, int64]("Account", "Pay")
	// Get returns the state.
	Get = grains.Read[struct{}, Account]("Account", "Get")

	credit = grains.Write[payment, struct{}]("Account", "Credit")
)

// Kind is the kind of accounts.
var Kind = grains.New("Account",
	grains.OnWrite(Pay, (*Account).pay),
	grains.OnWrite(credit, (*Account).credit),
	grains.OnRead(Get, (*Account).get))

func (a *Account) pay(t *grains.Turn, to string) (int64, error) {
	if a.Sent == nil {
		a.Sent = make(map[string]int64)
	}
	a.Sent[to]++
	credit.Send(t, to, payment{From: t.Key(), Number: a.Sent[to]})
	return a.Sent[to], nil
}

func (a *Account) credit(t *grains.Turn, p payment) (struct{}, error) {
	if a.Received == nil {
		a.Received = make(map[string]int64)
	}
	a.Received[p.From]++
	if due := a.Received[p.From]; p.Number != due && a.Wrong == "" {
		a.Wrong = fmt.Sprintf("%s got payment %d from %s when %d was due", t.Key(), p.Number, p.From, due)
	}
	return struct{}{}, nil
}

func (a *Account) get(*grains.View, struct{}) (Account, error) { return *a, nil }
