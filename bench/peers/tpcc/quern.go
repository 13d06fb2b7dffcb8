package tpcc

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"sync"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// Quern is the [Database] on nodes that serve [Kinds]. A transaction's home is its warehouse, which is the busiest grain.
type Quern struct {
	To handles.Invoker
	// Tags keeps the grains of a warehouse in one shard. Databases with and without tags can share their nodes.
	Tags bool
}

func (q Quern) warehouse(w int) string {
	if q.Tags {
		return "{w" + strconv.Itoa(w) + "}"
	}
	return "w" + strconv.Itoa(w)
}

func (q Quern) depot(w int) string       { return q.warehouse(w) + ":depot" }
func (q Quern) district(w, d int) string { return q.warehouse(w) + ":" + strconv.Itoa(d) }

// NewOrder is a transaction on the warehouse, the district, and the depot of each supplier.
func (q Quern) NewOrder(ctx context.Context, o Order) (Confirmation, error) {
	demands := make(map[int][]Demand) // by supplier
	for _, l := range o.Lines {
		demands[l.Supplier] = append(demands[l.Supplier], Demand{Item: l.Item, Quantity: l.Quantity, Remote: l.Supplier != o.W})
	}

	txn := handles.NewTxn(q.To, q.warehouse(o.W))
	tax := WarehouseIn(txn, q.warehouse(o.W)).TaxRate()
	entered := DistrictIn(txn, q.district(o.W, o.D)).Enter(o)
	taken := make(map[int]grains.Reply[[]Supply])
	for _, w := range slices.Sorted(maps.Keys(demands)) {
		taken[w] = DepotIn(txn, q.depot(w)).Take(demands[w])
	}
	err := txn.Commit(ctx)

	c := value(entered, &err)
	c.WarehouseTax = value(tax, &err)
	supplies := make(map[int][]Supply)
	for w, reply := range taken {
		supplies[w] = value(reply, &err)
	}
	if err != nil {
		return Confirmation{}, err
	}
	for _, l := range o.Lines {
		c.Supplies = append(c.Supplies, supplies[l.Supplier][0])
		supplies[l.Supplier] = supplies[l.Supplier][1:]
	}
	return c, nil
}

// Payment is a transaction on the warehouse, the district, and the district of the customer.
func (q Quern) Payment(ctx context.Context, p Payment) (Receipt, error) {
	txn := handles.NewTxn(q.To, q.warehouse(p.W))
	warehouse := WarehouseIn(txn, q.warehouse(p.W)).Collect(p.Amount)
	district := DistrictIn(txn, q.district(p.W, p.D)).Collect(p.Amount)
	payer := DistrictIn(txn, q.district(p.Payer.W, p.Payer.D)).Pay(p)
	err := txn.Commit(ctx)
	r := Receipt{WarehouseAddress: value(warehouse, &err), DistrictAddress: value(district, &err), Customer: value(payer, &err)}
	return r, err
}

// OrderStatus is a single read.
func (q Quern) OrderStatus(ctx context.Context, who Who) (Status, error) {
	return DistrictAt(q.To, q.district(who.W, who.D)).Status(ctx, who)
}

// Delivery is a separate call to each district, as clause 2.7.4.1 allows.
func (q Quern) Delivery(ctx context.Context, d Delivery) (delivered [Districts]int, _ error) {
	var calls sync.WaitGroup
	errs := make([]error, Districts)
	for i := range Districts {
		calls.Go(func() { delivered[i], errs[i] = DistrictAt(q.To, q.district(d.W, i+1)).Deliver(ctx, d) })
	}
	calls.Wait()
	return delivered, errors.Join(errs...)
}

// StockLevel is two separate reads, as clause 2.8.2.3 allows.
func (q Quern) StockLevel(ctx context.Context, w, d, threshold int) (int, error) {
	items, err := DistrictAt(q.To, q.district(w, d)).RecentItems(ctx)
	if err != nil {
		return 0, err
	}
	return DepotAt(q.To, q.depot(w)).CountLow(ctx, Level{Items: items, Threshold: threshold})
}

// value returns the value of a reply and sets *err, unless that already has an error.
func value[T any](r grains.Reply[T], err *error) (v T) {
	if *err == nil {
		v, *err = r.Value()
	}
	return v
}
