package tpcc

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"
)

// Run drives one database, and keeps account of the work that the database has acknowledged.
type Run struct {
	db         Database
	population *Population
	ledgers    [][Districts]ledger // by warehouse
}

// ledger has the acknowledged work of a district.
type ledger struct{ orders, deliveries, paid atomic.Int64 }

func (r *Run) ledger(w, d int) *ledger { return &r.ledgers[w-1][d-1] }

// Start loads a population into an empty database.
func Start(ctx context.Context, db Database, p *Population) (*Run, error) {
	for _, rows := range p.warehouses {
		if err := db.Load(ctx, rows); err != nil {
			return nil, fmt.Errorf("tpcc: load warehouse %d: %w", rows.Warehouse.W, err)
		}
	}
	return &Run{db: db, population: p, ledgers: make([][Districts]ledger, p.Warehouses)}, nil
}

// Step runs a transaction of the mix in clause 5.2.3 at the nth terminal, counted from 0. It returns the reply, which
// is an empty [Confirmation] for an order that was rightly refused. It may be called concurrently. After an error,
// the transaction's outcome is unknown, so the run must end.
func (r *Run) Step(ctx context.Context, n int, chance *rand.Rand, now time.Time) (reply any, err error) {
	t := terminal{Population: r.population, dice: dice{chance}, w: n/Districts + 1, now: now.UnixMilli()}
	switch draw := t.IntN(100); {
	case draw < 45:
		return r.newOrder(ctx, t)
	case draw < 45+43:
		return r.payment(ctx, t)
	case draw < 45+43+4:
		return r.db.OrderStatus(ctx, t.who(t.w))
	case draw < 45+43+4+4:
		return r.delivery(ctx, t)
	default:
		return r.db.StockLevel(ctx, t.w, n%Districts+1, t.threshold())
	}
}

func (r *Run) newOrder(ctx context.Context, t terminal) (Confirmation, error) {
	o, valid := t.order()
	c, err := r.db.NewOrder(ctx, o)
	switch {
	case !valid && errors.Is(err, UnknownItem):
		return Confirmation{}, nil
	case err != nil:
		return c, err
	case !valid:
		return c, errors.New("tpcc: an order for an unknown item was accepted")
	}
	r.ledger(o.W, o.D).orders.Add(1)
	return c, nil
}

func (r *Run) payment(ctx context.Context, t terminal) (Receipt, error) {
	p := t.payment()
	receipt, err := r.db.Payment(ctx, p)
	if err == nil {
		r.ledger(p.W, p.D).paid.Add(p.Amount)
	}
	return receipt, err
}

func (r *Run) delivery(ctx context.Context, t terminal) ([Districts]int, error) {
	delivered, err := r.db.Delivery(ctx, t.delivery())
	for i, id := range delivered {
		if id != 0 {
			r.ledger(t.w, i+1).deliveries.Add(1)
		}
	}
	return delivered, err
}
