// Command bank runs a node with bank accounts that are defined in bank.proto. Accounts pay each
// other with messages and can be topped up by card.
//
// The code in bankv1 is generated from that file, either with "buf generate" or with
//
//	protoc --go_out=bankv1 --go_opt=paths=source_relative --quern_out=bankv1 --quern_opt=paths=source_relative bank.proto
package main

import (
	"os"

	"github.com/quern-io/quern/examples/bank/bankv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

const (
	noFunds  = failure.Refusal("NO_FUNDS")
	closed   = failure.Refusal("CLOSED")
	declined = failure.Refusal("DECLINED")
)

// accounts implements the handlers of bankv1.AccountGrain.
type accounts struct{ cards cards }

func (accounts) Deposit(a *bankv1.AccountState, _ *grains.Turn, in *bankv1.DepositRequest) (*bankv1.Balance, error) {
	if a.GetClosed() {
		return nil, closed
	}
	return change(a, int64(in.GetCents()))
}

func (accounts) Withdraw(a *bankv1.AccountState, _ *grains.Turn, in *bankv1.WithdrawRequest) (*bankv1.Balance, error) {
	return change(a, -int64(in.GetCents()))
}

// Transfer debits the account and sends a deposit to the recipient. The debit and the message are
// committed together, so neither is ever stored alone.
func (accounts) Transfer(a *bankv1.AccountState, t *grains.Turn, in *bankv1.TransferRequest) (*bankv1.Balance, error) {
	bankv1.SendToAccount(t, in.GetTo()).Deposit(&bankv1.DepositRequest{Cents: in.GetCents()})
	return change(a, -int64(in.GetCents()))
}

// takeBack refunds a transfer that the recipient refused.
func takeBack(a *bankv1.AccountState, _ *grains.Turn, r grains.Refused[*bankv1.DepositRequest]) error {
	a.Cents += int64(r.In.GetCents())
	return nil
}

// TopUp calls the payment provider and waits for its response. After a crash, TopUp runs again
// with the same t.ID(), so the provider can recognize a charge that it has already made.
func (g accounts) TopUp(a *bankv1.AccountState, t *grains.SlowTurn, in *bankv1.TopUpRequest) (*bankv1.Balance, error) {
	if a.GetClosed() {
		return nil, closed
	}
	if err := g.cards.charge(t, t.ID(), t.Key(), in.GetCents()); err != nil {
		return nil, err
	}
	return change(a, int64(in.GetCents()))
}

func (accounts) Close(a *bankv1.AccountState, _ *grains.Turn, _ *bankv1.CloseRequest) (*bankv1.Balance, error) {
	a.Closed = true
	return change(a, 0)
}

func (accounts) Get(a *bankv1.AccountState, _ *grains.View, _ *bankv1.GetRequest) (*bankv1.Balance, error) {
	return &bankv1.Balance{Cents: a.GetCents()}, nil
}

func change(a *bankv1.AccountState, by int64) (*bankv1.Balance, error) {
	if a.GetCents()+by < 0 {
		return nil, noFunds.Refuse("balance is %d cents", a.GetCents())
	}
	a.Cents += by
	return &bankv1.Balance{Cents: a.GetCents()}, nil
}

func kind(c cards) *grains.Kind {
	return bankv1.NewAccountKind(accounts{c}, grains.OnRefusal(bankv1.AccountMethods.Deposit, takeBack))
}

func main() {
	serve.Program{Kinds: []*grains.Kind{kind(cards(os.Getenv("CARDS_URL")))}}.Main()
}
