package tpcc

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// Check reads all rows, and checks the twelve consistency conditions of clause 3.3.2. It also checks that the rows
// show exactly the acknowledged work, and that the stock agrees with the orders. No step may run meanwhile.
func (r *Run) Check(ctx context.Context) error {
	all, err := r.dump(ctx)
	if err != nil {
		return err
	}
	return r.check(all)
}

func (r *Run) dump(ctx context.Context) (all []*WarehouseRows, _ error) {
	for w := 1; w <= r.population.Warehouses; w++ {
		rows, err := r.db.Dump(ctx, w)
		if err != nil {
			return nil, fmt.Errorf("tpcc: read warehouse %d: %w", w, err)
		}
		all = append(all, rows)
	}
	return all, nil
}

func (r *Run) check(all []*WarehouseRows) error {
	v := make(violations)
	v.checkIncome(all)
	v.checkStock(all, r.population.Scale)
	for w, warehouse := range all {
		for d, district := range warehouse.Districts {
			v.checkOrders(district)
			v.checkBalances(district)
			v.checkWork(district, r.population.Scale, r.ledger(w+1, d+1))
		}
	}
	var errs []error
	for _, rule := range slices.Sorted(maps.Keys(v)) {
		errs = append(errs, v[rule])
	}
	return errors.Join(errs...)
}

// violations has the first violation of each rule.
type violations map[string]error

// equal records a violation unless two values are equal. The last arguments are the key of the row.
func equal[T comparable](v violations, rule string, got, want T, key ...int) {
	if got != want && v[rule] == nil {
		v[rule] = fmt.Errorf("tpcc: %s: row %v has %v, want %v", rule, key, got, want)
	}
}

func (v violations) checkIncome(all []*WarehouseRows) {
	paidAt := make(map[[2]int]int64) // by warehouse and district
	for _, warehouse := range all {
		for _, district := range warehouse.Districts {
			for _, h := range district.History {
				paidAt[[2]int{h.W, h.D}] += h.Amount
			}
		}
	}
	for _, warehouse := range all {
		var ofDistricts, ofHistory int64
		for _, district := range warehouse.Districts {
			d := district.District
			paid := paidAt[[2]int{d.W, d.D}]
			equal(v, "condition 9, a district's income is that of its history", d.YTD, paid, d.W, d.D)
			ofDistricts += d.YTD
			ofHistory += paid
		}
		w := warehouse.Warehouse
		equal(v, "condition 1, a warehouse's income is that of its districts", w.YTD, ofDistricts, w.W)
		equal(v, "condition 8, a warehouse's income is that of its history", w.YTD, ofHistory, w.W)
	}
}

func (v violations) checkOrders(rows DistrictRows) {
	var last, lines, countedLines int
	for _, o := range rows.Orders {
		_, isNew := slices.BinarySearch(rows.NewOrders, o.ID)
		equal(v, "condition 5, only a new order lacks a carrier", o.Carrier == 0, isNew, o.W, o.D, o.ID)
		equal(v, "condition 6, an order has all its lines", len(o.Lines), o.LineCount, o.W, o.D, o.ID)
		for _, l := range o.Lines {
			equal(v, "condition 7, a line is delivered with its order", l.Delivered != 0, o.Carrier != 0, o.W, o.D, o.ID)
		}
		last = o.ID
		lines += len(o.Lines)
		countedLines += o.LineCount
	}
	d := rows.District
	equal(v, "condition 2, the next number follows the last order", d.NextOrder, last+1, d.W, d.D)
	equal(v, "condition 4, a district has all its lines", lines, countedLines, d.W, d.D)
	if n := len(rows.NewOrders); n > 0 {
		oldest, newest := rows.NewOrders[0], rows.NewOrders[n-1]
		equal(v, "condition 2, the next number follows the last new order", d.NextOrder, newest+1, d.W, d.D)
		equal(v, "condition 3, the new orders have no gap", n, newest-oldest+1, d.W, d.D)
	}
}

func (v violations) checkBalances(rows DistrictRows) {
	billed, paid := make(map[int]int64), make(map[int]int64) // by customer
	for _, o := range rows.Orders {
		for _, l := range o.Lines {
			if l.Delivered != 0 {
				billed[o.Customer] += l.Amount
			}
		}
	}
	for _, h := range rows.History {
		paid[h.Customer] += h.Amount
	}
	for _, c := range rows.Customers {
		equal(v, "condition 10, a balance is the deliveries less the history", c.Balance, billed[c.ID]-paid[c.ID], c.W, c.D, c.ID)
		equal(v, "condition 12, a balance is the deliveries less the payments", c.Balance, billed[c.ID]-c.YTD, c.W, c.D, c.ID)
	}
}

// checkWork compares the changes of a district with its ledger. As the specification states condition 11, it holds
// only until the first delivery, so the acknowledged deliveries are added to it.
func (v violations) checkWork(rows DistrictRows, s Scale, l *ledger) {
	d := rows.District
	delivered := len(rows.Orders) - len(rows.NewOrders)
	equal(v, "condition 11, each delivery has happened once", delivered, s.deliveredOrders()+int(l.deliveries.Load()), d.W, d.D)
	equal(v, "each order has happened once", len(rows.Orders), s.customers()+int(l.orders.Load()), d.W, d.D)
	equal(v, "each payment has happened once", d.YTD, firstPayment*int64(s.customers())+l.paid.Load(), d.W, d.D)
	equal(v, "a district has all its customers", len(rows.Customers), s.customers(), d.W, d.D)
}

// checkStock covers the table that the twelve conditions leave out.
func (v violations) checkStock(all []*WarehouseRows, s Scale) {
	ordered := make(map[[2]int]int) // by warehouse and item
	for _, warehouse := range all {
		for _, district := range warehouse.Districts {
			initial := min(s.customers(), len(district.Orders))
			for _, o := range district.Orders[initial:] {
				for _, l := range o.Lines {
					ordered[[2]int{l.Supplier, l.Item}] += l.Quantity
				}
			}
		}
	}
	for _, warehouse := range all {
		equal(v, "a warehouse has all items", len(warehouse.Stock), s.items(), warehouse.Warehouse.W)
		for _, row := range warehouse.Stock {
			equal(v, "the stock has supplied what was ordered", row.YTD, ordered[[2]int{row.W, row.Item}], row.W, row.Item)
		}
	}
}
