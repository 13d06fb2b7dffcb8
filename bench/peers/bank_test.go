//go:build long && linux

package peers

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// A bank keeps accounts in some system. Each write has an ID, with which the system must be able to recognize
// a retry, and is durable before it returns.
type bank interface {
	deposit(ctx context.Context, id, account string, cents int64) error
	// transfer changes both accounts or neither. No balance may become negative.
	transfer(ctx context.Context, id, from, to string, cents int64) error
	balance(ctx context.Context, account string) (int64, error)
}

type account struct{ Cents int64 }

var (
	addCents    = grains.Write[int64, int64]("Account", "Add")
	readBalance = grains.Read[struct{}, int64]("Account", "Balance")
)

func accountKind() *grains.Kind {
	return grains.New("Account",
		grains.OnWrite(addCents, func(a *account, _ *grains.Turn, cents int64) (int64, error) {
			a.Cents += cents
			if a.Cents < 0 {
				return 0, failure.Refusal("NO_FUNDS")
			}
			return a.Cents, nil
		}),
		grains.OnRead(readBalance, func(a *account, _ *grains.View, _ struct{}) (int64, error) { return a.Cents, nil }))
}

// grainBank has a grain for each account. The home of a transfer is the account that it credits.
type grainBank struct{ to handles.Invoker }

func (b grainBank) deposit(ctx context.Context, id, account string, cents int64) error {
	_, err := addCents.IdempotencyKey(id).Call(ctx, b.to, account, cents)
	return err
}

func (b grainBank) transfer(ctx context.Context, id, from, to string, cents int64) error {
	txn := handles.NewTxn(b.to, to).IdempotencyKey(id)
	addCents.In(txn, from, -cents)
	addCents.In(txn, to, cents)
	return txn.Commit(ctx)
}

func (b grainBank) balance(ctx context.Context, account string) (int64, error) {
	return readBalance.Call(ctx, b.to, account, struct{}{})
}

// sqlBank has a row for each account, and a row for each ID. A write takes one round trip.
type sqlBank struct{ pool *pgxpool.Pool }

const (
	bankSchema = `CREATE TABLE accounts (name text PRIMARY KEY, cents bigint NOT NULL CHECK (cents >= 0));
		CREATE TABLE results (id text PRIMARY KEY, cents bigint NOT NULL)`
	upsertAccount = `INSERT INTO accounts VALUES ($1, $2) ON CONFLICT (name) DO UPDATE SET cents = accounts.cents + $2 RETURNING cents`
	updateAccount = `UPDATE accounts SET cents = cents + $2 WHERE name = $1 RETURNING cents`
)

// keepingResult extends a statement so that it stores its result under the ID $3, or fails for a known ID.
func keepingResult(statement string) string {
	return `WITH changed AS (` + statement + `) INSERT INTO results SELECT $3, cents FROM changed`
}

func (b sqlBank) deposit(ctx context.Context, id, account string, cents int64) error {
	var batch pgx.Batch
	batch.Queue(keepingResult(upsertAccount), account, cents, id)
	return b.pool.SendBatch(ctx, &batch).Close()
}

func (b sqlBank) transfer(ctx context.Context, id, from, to string, cents int64) error {
	var batch pgx.Batch
	batch.Queue(keepingResult(updateAccount), from, -cents, id)
	batch.Queue(updateAccount, to, cents)
	if to < from { // locking the rows in one order prevents deadlocks
		slices.Reverse(batch.QueuedQueries)
	}
	return b.pool.SendBatch(ctx, &batch).Close()
}

func (b sqlBank) balance(ctx context.Context, account string) (cents int64, err error) {
	err = b.pool.QueryRow(ctx, `SELECT cents FROM accounts WHERE name = $1`, account).Scan(&cents)
	return cents, err
}
