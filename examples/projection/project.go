package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

// The lock lets several copies of the projector start at the same time.
const tables = `SELECT pg_advisory_xact_lock(1);
CREATE TABLE IF NOT EXISTS orders (key text PRIMARY KEY, version numeric, customer text, cents bigint, paid boolean, placed timestamptz);
CREATE TABLE IF NOT EXISTS projections (name text PRIMARY KEY, cursor text NOT NULL);
INSERT INTO projections VALUES ('orders', '') ON CONFLICT DO NOTHING`

const upsert = `INSERT INTO orders VALUES ($1, $2, $3, $4, $5, $6)
ON CONFLICT (key) DO UPDATE SET version = $2, customer = $3, cents = $4, paid = $5, placed = $6`

var errOvertaken = errors.New("another projector has moved the cursor")

// project keeps the table equal to the orders. It survives restarts of the node, and ends if PostgreSQL
// fails. It may be killed and started again at any time.
func project(ctx context.Context, addr, url string) error {
	db, err := pgx.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close(ctx) }()
	if _, err := db.Exec(ctx, tables); err != nil {
		return err
	}
	to, err := client.Dial(ctx, addr)
	if err != nil {
		return err
	}
	defer to.Close()
	for {
		if err := follow(ctx, to, db); err != nil && !errors.Is(err, errOvertaken) {
			return err
		}
	}
}

// follow applies the changes after the saved cursor. If that cursor is no longer valid, follow empties the
// table and returns nil.
func follow(ctx context.Context, to *client.Client, db *pgx.Conn) error {
	var saved grains.Cursor
	if err := db.QueryRow(ctx, `SELECT cursor FROM projections WHERE name = 'orders'`).Scan(&saved); err != nil {
		return err
	}
	for page, err := range grains.Changes[Order](ctx, to, "Order", saved) {
		var rows pgx.Batch
		if errors.Is(err, failure.CursorAhead) || errors.Is(err, failure.CursorTrimmed) {
			fmt.Fprintln(os.Stderr, "rebuilding the table:", err)
			rows.Queue(`DELETE FROM orders`)
			return commit(ctx, db, &rows, saved, "")
		} else if err != nil {
			return err
		}
		for _, c := range page.Changes {
			if o := c.State; o != nil {
				rows.Queue(upsert, c.Key, c.Version, o.Customer, o.Cents, o.Paid, o.Placed)
			} else {
				rows.Queue(`DELETE FROM orders WHERE key = $1`, c.Key)
			}
		}
		if err := commit(ctx, db, &rows, saved, page.Cursor); err != nil {
			return err
		}
		saved = page.Cursor
	}
	return nil
}

// commit changes the rows and moves the cursor in one transaction, unless the cursor has moved meanwhile.
func commit(ctx context.Context, db *pgx.Conn, rows *pgx.Batch, from, to grains.Cursor) error {
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		moved, err := tx.Exec(ctx, `UPDATE projections SET cursor = $2 WHERE name = 'orders' AND cursor = $1`, from, to)
		if err != nil {
			return err
		}
		if moved.RowsAffected() == 0 {
			return errOvertaken
		}
		return tx.SendBatch(ctx, rows).Close()
	})
}
