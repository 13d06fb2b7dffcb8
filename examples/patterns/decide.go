package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

const Stale = failure.Refusal("STALE")

func (a *Account) Expect(_ *grains.View, cents int64) error {
	if a.Cents != cents {
		return Stale
	}
	return nil
}

// Share moves half of a balance to another account.
func Share(ctx context.Context, to handles.Invoker, id, giver, taker string) error {
	return decideOnce(ctx, to, giver, id, func(txn *handles.Txn) error {
		cents, err := AccountAt(to, giver).Balance(ctx)
		AccountIn(txn, giver).Expect(cents)
		AccountIn(txn, giver).Withdraw(cents / 2)
		AccountIn(txn, taker).Deposit(cents / 2)
		return err
	})
}

// decideOnce commits at most one transaction for each home and id within a day.
func decideOnce(ctx context.Context, to handles.Invoker, home, id string, decide func(*handles.Txn) error) error {
	done := fmt.Sprintf("done/%q/%s", home, id)
	for {
		txn := handles.NewTxn(to, home)
		txn.MapPut(done, nil, handles.PutOptions{IfAbsent: true, TTL: day})
		err := decide(txn)
		if err == nil {
			err = txn.Commit(ctx)
		}
		if err == nil {
			return nil
		}
		switch entry, unread := handles.NewMapEntry(to, done).Get(ctx); {
		case unread != nil:
			return failure.Wrap(unread, failure.OutcomeUnknown, "retry with the same ID")
		case entry.Version != 0: // this try or an earlier one has committed
			return nil
		case !errors.Is(err, Stale):
			return err
		}
	}
}
