package tpcc

import (
	"context"
	"iter"
	"slices"

	"github.com/quern-io/quern/grains"
)

// This file copies rows into and out of the grains, a page at a time.

// pageRows is the number of rows of each table that one call copies.
const pageRows = 50

// Load implements [Database].
func (q Quern) Load(ctx context.Context, rows *WarehouseRows) error {
	w := rows.Warehouse.W
	for page := range slices.Chunk(rows.Stock, pageRows) {
		if err := DepotAt(q.To, q.depot(w)).Load(ctx, page); err != nil {
			return err
		}
	}
	for _, d := range rows.Districts {
		for skip := 0; skip < len(d.Customers); skip += pageRows { // no initial table is longer
			page := DistrictRows{d.District, pageOf(d.Customers, skip), pageOf(d.History, skip), pageOf(d.Orders, skip), pageOf(d.NewOrders, skip)}
			if err := DistrictAt(q.To, q.district(w, d.District.D)).Load(ctx, page); err != nil {
				return err
			}
		}
	}
	return WarehouseAt(q.To, q.warehouse(w)).Load(ctx, rows.Warehouse)
}

func pageOf[T any](rows []T, skip int) []T {
	return rows[min(skip, len(rows)):min(skip+pageRows, len(rows))]
}

// Load sets the warehouse's row.
func (w *Warehouse) Load(_ *grains.Turn, row Warehouse) { *w = row }

// Load adds rows.
func (*Depot) Load(t *grains.Turn, page []Stock) {
	for _, s := range page {
		stock.Put(t, s.Item, s)
	}
}

// Load sets the district's row, and adds the others.
func (d *District) Load(t *grains.Turn, page DistrictRows) {
	*d = page.District
	for _, c := range page.Customers {
		customers.Put(t, c.ID, c)
		customersByName.Put(t, customerName{c.Last, c.First, c.ID}, struct{}{})
	}
	for _, h := range page.History {
		history.Append(t, h)
	}
	for _, o := range page.Orders {
		insertOrder(t, o)
	}
	for _, id := range page.NewOrders {
		newOrders.Put(t, id, struct{}{})
	}
}

// Dump implements [Database].
func (q Quern) Dump(ctx context.Context, w int) (rows *WarehouseRows, err error) {
	rows = new(WarehouseRows)
	if rows.Warehouse, err = WarehouseAt(q.To, q.warehouse(w)).Dump(ctx); err != nil {
		return nil, err
	}
	for i := range rows.Districts {
		if rows.Districts[i], err = q.dumpDistrict(ctx, w, i+1); err != nil {
			return nil, err
		}
	}
	for after := 0; ; after += pageRows {
		page, err := DepotAt(q.To, q.depot(w)).Dump(ctx, after)
		if err != nil || len(page) == 0 {
			return rows, err
		}
		rows.Stock = append(rows.Stock, page...)
	}
}

func (q Quern) dumpDistrict(ctx context.Context, w, d int) (rows DistrictRows, _ error) {
	for after := 0; ; after += pageRows {
		page, err := DistrictAt(q.To, q.district(w, d)).Dump(ctx, after)
		if err != nil || len(page.Customers)+len(page.History)+len(page.Orders)+len(page.NewOrders) == 0 {
			return rows, err
		}
		rows.District = page.District
		rows.Customers = append(rows.Customers, page.Customers...)
		rows.History = append(rows.History, page.History...)
		rows.Orders = append(rows.Orders, page.Orders...)
		rows.NewOrders = append(rows.NewOrders, page.NewOrders...)
	}
}

// Dump returns the warehouse's row.
func (w *Warehouse) Dump(*grains.View) Warehouse { return *w }

// Dump returns the page of rows whose numbers follow the given one.
func (*Depot) Dump(t *grains.View, after int) []Stock {
	_, page := readPage(stock.From(t, after+1), after)
	return page
}

// Dump returns the page of rows whose numbers follow the given one.
func (d *District) Dump(t *grains.View, after int) DistrictRows {
	page := DistrictRows{District: *d}
	_, page.Customers = readPage(customers.From(t, after+1), after)
	_, page.Orders = readPage(orders.From(t, after+1), after)
	page.NewOrders, _ = readPage(newOrders.From(t, after+1), after)
	for entry := range history.After(t, uint64(after)) {
		if len(page.History) == pageRows {
			break
		}
		page.History = append(page.History, entry.Value)
	}
	return page
}

// readPage collects entries up to the end of the page that follows the given number.
func readPage[T any](entries iter.Seq2[int, T], after int) (ids []int, rows []T) {
	for id, row := range entries {
		if id > after+pageRows {
			break
		}
		ids = append(ids, id)
		rows = append(rows, row)
	}
	return ids, rows
}
