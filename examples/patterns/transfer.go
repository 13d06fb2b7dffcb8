package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// Account is the state of one account. The grain's key is the account's name.
type Account struct {
	IsOpen bool
	Cents  int64
}

// Payment is the request of Transfer.
type Payment struct {
	To    string
	Cents int64
}

var (
	Open     = grains.Write[struct{}, struct{}]("Account", "Open")
	Deposit  = grains.Write[int64, int64]("Account", "Deposit")
	Transfer = grains.Write[Payment, int64]("Account", "Transfer")
	Balance  = grains.Read[struct{}, int64]("Account", "Balance")
)

const (
	BadAmount = failure.Refusal("BAD_AMOUNT")
	NoAccount = failure.Refusal("NO_ACCOUNT")
	NoFunds   = failure.Refusal("NO_FUNDS")
)

func (a *Account) Open(_ *grains.Turn, none struct{}) (struct{}, error) {
	a.IsOpen = true
	return none, nil
}

func (a *Account) Balance(_ *grains.View, _ struct{}) (int64, error) { return a.Cents, nil }

// Transfer debits this account and sends the money to the recipient. The debit
// and the message are stored in one commit.
func (a *Account) Transfer(t *grains.Turn, p Payment) (int64, error) {
	if err := a.debit(p.Cents); err != nil {
		return 0, err
	}
	Deposit.Send(t, p.To, p.Cents)
	return a.Cents, nil
}

func (a *Account) debit(cents int64) error {
	switch {
	case cents <= 0:
		return BadAmount
	case cents > a.Cents:
		return NoFunds
	}
	a.Cents -= cents
	return nil
}

// Deposit credits this account. A grain exists for every key, so without the
// check of IsOpen a misspelled recipient would receive the money.
func (a *Account) Deposit(_ *grains.Turn, cents int64) (int64, error) {
	switch {
	case cents <= 0:
		return 0, BadAmount
	case !a.IsOpen:
		return 0, NoAccount
	}
	a.Cents += cents
	return a.Cents, nil
}

// depositRefused runs on the sender if the recipient has refused the money.
func (a *Account) depositRefused(_ *grains.Turn, r grains.Refused[int64]) error {
	a.Cents += r.In
	return nil
}

var accounts = grains.New("Account",
	grains.OnWrite(Open, (*Account).Open),
	grains.OnWrite(Deposit, (*Account).Deposit),
	grains.OnWrite(Transfer, (*Account).Transfer),
	grains.OnRefusal(Deposit, (*Account).depositRefused),
	grains.OnRead(Balance, (*Account).Balance))

// pay makes a transfer at most once, however often it is called with the same id.
// If it returns nil, the money was sent. If it returns a refusal, nothing was sent.
// PURGED means that an earlier try has run, and that its result was erased.
// After any other error, an earlier try may have succeeded, so keep the id
// and call it again later.
func pay(ctx context.Context, cluster handles.Invoker, id, from string, p Payment) error {
	for delay := 50 * time.Millisecond; ; delay = min(2*delay, 5*time.Second) {
		try, cancel := context.WithTimeout(ctx, 10*time.Second)
		_, err := Transfer.IdempotencyKey(id).Call(try, cluster, from, p)
		cancel()
		if !worthRetrying(err) {
			return err
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
			return fmt.Errorf("transfer %s may have been made: %w", id, ctx.Err())
		}
	}
}

// worthRetrying reports whether the outcome is unknown or the failure is temporary.
func worthRetrying(err error) bool {
	if errors.Is(err, failure.Purged) { // every retry would get the same error
		return false
	}
	if e, ok := errors.AsType[*failure.Error](err); ok && e.Retryable() {
		return true
	}
	return failure.OutcomeOf(err) == failure.Unknown
}
