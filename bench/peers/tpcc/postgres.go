package tpcc

import (
	"context"
	_ "embed" // for the SQL
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

var (
	//go:embed schema.sql
	schemaSQL string
	//go:embed transactions.sql
	transactionsSQL string
)

// Postgres is the [Database] in PL/pgSQL. Each transaction takes one round trip.
type Postgres struct{ pool *pgxpool.Pool }

// CreatePostgres creates the tables and the functions in an empty database. The caller must close the result.
func CreatePostgres(ctx context.Context, url string, connections int) (*Postgres, error) {
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return nil, fmt.Errorf("tpcc: %w", err)
	}
	if err := createSchema(ctx, config.ConnConfig); err != nil {
		return nil, fmt.Errorf("tpcc: create the schema: %w", err)
	}
	config.MaxConns = int32(connections)
	config.AfterConnect = prepareConnection
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return nil, fmt.Errorf("tpcc: %w", err)
	}
	return &Postgres{pool}, nil
}

func createSchema(ctx context.Context, config *pgx.ConnConfig) error {
	conn, err := pgx.ConnectConfig(ctx, config)
	if err != nil {
		return err
	}
	_, err = conn.Exec(ctx, schemaSQL+transactionsSQL)
	return errors.Join(err, conn.Close(ctx))
}

// prepareConnection lets a connection pass structs as composite values. It also has each statement planned only once,
// and with an index even while its table is small.
func prepareConnection(ctx context.Context, conn *pgx.Conn) error {
	types, err := conn.LoadTypes(ctx, []string{
		"warehouse", "district", "_customer", "_history", "_whole_order", "_stock", // an underscore names an array
		"confirmation", "payment", "receipt", "status",
	})
	if err != nil {
		return err
	}
	conn.TypeMap().RegisterTypes(types)
	_, err = conn.Exec(ctx, "SET plan_cache_mode = force_generic_plan; SET enable_seqscan = off; SET jit = off")
	return err
}

// Close closes the connections.
func (p *Postgres) Close() { p.pool.Close() }

// NewOrder implements [Transactions].
func (p *Postgres) NewOrder(ctx context.Context, o Order) (c Confirmation, err error) {
	const noDataFound = "P0002"
	err = p.pool.QueryRow(ctx, "SELECT enter_order($1)", o).Scan(&c)
	if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == noDataFound {
		return c, UnknownItem
	}
	return c, err
}

// Payment implements [Transactions].
func (p *Postgres) Payment(ctx context.Context, in Payment) (r Receipt, err error) {
	err = p.pool.QueryRow(ctx, "SELECT pay($1)", in).Scan(&r)
	return r, err
}

// OrderStatus implements [Transactions].
func (p *Postgres) OrderStatus(ctx context.Context, who Who) (s Status, err error) {
	err = p.pool.QueryRow(ctx, "SELECT order_status($1)", who).Scan(&s)
	return s, err
}

// Delivery implements [Transactions].
func (p *Postgres) Delivery(ctx context.Context, d Delivery) (delivered [Districts]int, err error) {
	err = p.pool.QueryRow(ctx, "SELECT deliver($1, $2, $3)", d.W, d.Carrier, d.Date).Scan(&delivered)
	return delivered, err
}

// StockLevel implements [Transactions].
func (p *Postgres) StockLevel(ctx context.Context, w, d, threshold int) (low int, err error) {
	err = p.pool.QueryRow(ctx, "SELECT stock_level($1, $2, $3)", w, d, threshold).Scan(&low)
	return low, err
}

// Load implements [Database].
func (p *Postgres) Load(ctx context.Context, rows *WarehouseRows) error {
	var b pgx.Batch
	b.Queue("INSERT INTO warehouse SELECT ($1::warehouse).*", rows.Warehouse)
	b.Queue("INSERT INTO stock SELECT * FROM unnest($1::stock[])", rows.Stock)
	for _, d := range rows.Districts {
		b.Queue("INSERT INTO district SELECT ($1::district).*", d.District)
		b.Queue("INSERT INTO customer SELECT * FROM unnest($1::customer[])", d.Customers)
		b.Queue("INSERT INTO history SELECT * FROM unnest($1::history[])", d.History)
		b.Queue("SELECT insert_order(o) FROM unnest($1::whole_order[]) o", d.Orders)
		b.Queue("INSERT INTO new_order SELECT $1, $2, unnest($3::int[])", d.District.W, d.District.D, d.NewOrders)
	}
	if err := p.pool.SendBatch(ctx, &b).Close(); err != nil {
		return err
	}
	_, err := p.pool.Exec(ctx, "VACUUM ANALYZE warehouse, stock, district, customer, history, orders, order_line, new_order")
	return err
}

// Dump implements [Database].
func (p *Postgres) Dump(ctx context.Context, w int) (*WarehouseRows, error) {
	const (
		ofWarehouse = `SELECT warehouse, ARRAY(SELECT s FROM stock s WHERE w = $1 ORDER BY item) FROM warehouse WHERE w = $1`
		ofDistrict  = `SELECT district,
			ARRAY(SELECT c FROM customer c WHERE w = $1 AND d = $2 ORDER BY id),
			ARRAY(SELECT h FROM history h WHERE customer_w = $1 AND customer_d = $2 ORDER BY date, customer),
			ARRAY(SELECT o FROM whole_order o WHERE w = $1 AND d = $2 ORDER BY id),
			(SELECT array_agg(id ORDER BY id) FROM new_order WHERE w = $1 AND d = $2)
			FROM district WHERE w = $1 AND d = $2`
	)
	rows := new(WarehouseRows)
	if err := p.pool.QueryRow(ctx, ofWarehouse, w).Scan(&rows.Warehouse, &rows.Stock); err != nil {
		return nil, err
	}
	for i := range rows.Districts {
		d := &rows.Districts[i]
		if err := p.pool.QueryRow(ctx, ofDistrict, w, i+1).Scan(&d.District, &d.Customers, &d.History, &d.Orders, &d.NewOrders); err != nil {
			return nil, err
		}
	}
	return rows, nil
}
