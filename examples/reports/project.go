package main

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// The lock lets several nodes start to project at the same time.
const tables = `SELECT pg_advisory_xact_lock(1);
CREATE TABLE IF NOT EXISTS orders (key text PRIMARY KEY, version numeric, customer text, cents bigint, status text, placed timestamptz);
CREATE TABLE IF NOT EXISTS projections (name text PRIMARY KEY, cursor text NOT NULL);
INSERT INTO projections VALUES ('orders', '') ON CONFLICT DO NOTHING`

const upsert = `INSERT INTO orders VALUES ($1, $2, $3, $4, $5, $6)
ON CONFLICT (key) DO UPDATE SET version = $2, customer = $3, cents = $4, status = $5, placed = $6`

// project keeps a table equal to the orders. It returns nil if it must start again, because another node
// has moved the cursor, or because the table has to be rebuilt.
func project(ctx context.Context, node handles.Invoker, url string) error {
	db, err := pgx.Connect(ctx, url)
	if err != nil {
		return err
	}
	defer func() { _ = db.Close(ctx) }()
	if _, err := db.Exec(ctx, tables); err != nil {
		return err
	}
	var saved grains.Cursor
	if err := db.QueryRow(ctx, `SELECT cursor FROM projections WHERE name = 'orders'`).Scan(&saved); err != nil {
		return err
	}
	for page, err := range grains.Changes[Order](ctx, node, OrderKind, saved) {
		var rows pgx.Batch
		if errors.Is(err, failure.CursorAhead) || errors.Is(err, failure.CursorTrimmed) { // as after a restore
			rows.Queue(`DELETE FROM orders`)
			_, err = commit(ctx, db, &rows, saved, "")
			return err
		} else if err != nil {
			return err
		}
		for _, c := range page.Changes {
			if o := c.State; o != nil {
				rows.Queue(upsert, c.Key, c.Version, o.Customer, o.Cents, o.Status, o.Placed)
			} else {
				rows.Queue(`DELETE FROM orders WHERE key = $1`, c.Key)
			}
		}
		if moved, err := commit(ctx, db, &rows, saved, page.Cursor); !moved || err != nil {
			return err
		}
		saved = page.Cursor
	}
	return nil
}

// commit changes the rows and moves the cursor in one transaction, unless the cursor has moved meanwhile.
func commit(ctx context.Context, db *pgx.Conn, rows *pgx.Batch, from, to grains.Cursor) (moved bool, err error) {
	err = pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		result, err := tx.Exec(ctx, `UPDATE projections SET cursor = $2 WHERE name = 'orders' AND cursor = $1`, from, to)
		if moved = result.RowsAffected() > 0; !moved {
			return err
		}
		return tx.SendBatch(ctx, rows).Close()
	})
	return moved, err
}
