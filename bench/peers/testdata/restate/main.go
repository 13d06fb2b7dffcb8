// Command restatebank is the bank of TestCompareBank, and the workflow of TestCompareWorkflows, on Restate. Its
// argument is the address to listen on. It is a module of its own, so that Quern does not depend on Restate's SDK.
package main

import (
	"context"
	"log"
	"log/slog"
	"os"

	restate "github.com/restatedev/sdk-go"
	"github.com/restatedev/sdk-go/server"
)

const centsKey = "cents"

// Account is a virtual object.
type Account struct{}

// Add changes the balance and returns it.
func (Account) Add(ctx restate.ObjectContext, cents int64) (int64, error) {
	balance, err := restate.Get[int64](ctx, centsKey)
	if err != nil {
		return 0, err
	}
	if balance += cents; balance < 0 {
		return 0, restate.TerminalErrorf("no funds")
	}
	restate.Set(ctx, centsKey, balance)
	return balance, nil
}

// Balance returns the balance.
func (Account) Balance(ctx restate.ObjectSharedContext, _ struct{}) (int64, error) {
	return restate.Get[int64](ctx, centsKey)
}

// Bank is a service without a state.
type Bank struct{}

// Transfer is the request of Bank.Transfer.
type Transfer struct {
	From, To string
	Cents    int64
}

// Transfer changes one account after the other. Restate completes it after a crash.
func (Bank) Transfer(ctx restate.Context, t Transfer) (int64, error) {
	if _, err := restate.Object[int64](ctx, "Account", t.From, "Add").Request(-t.Cents); err != nil {
		return 0, err
	}
	return restate.Object[int64](ctx, "Account", t.To, "Add").Request(t.Cents)
}

// Steps is a service with one workflow.
type Steps struct{}

// Run adds 1 to a number in each of three steps.
func (Steps) Run(ctx restate.Context, n int64) (int64, error) {
	for range 3 {
		next, err := restate.Run(ctx, func(restate.RunContext) (int64, error) { return n + 1, nil })
		if err != nil {
			return 0, err
		}
		n = next
	}
	return n, nil
}

func main() {
	slog.SetLogLoggerLevel(slog.LevelWarn) // the SDK logs every call at the level Info
	services := server.NewRestate().Bind(restate.Reflect(Account{})).Bind(restate.Reflect(Bank{})).Bind(restate.Reflect(Steps{}))
	log.Fatal(services.Start(context.Background(), os.Args[1]))
}
