package tpcc

import (
	"cmp"
	"slices"
)

// A terminal draws the inputs of one transaction.
type terminal struct {
	*Population
	dice

	w   int // its home warehouse
	now int64
}

// order follows clause 2.4.1. One order in a hundred is not valid, because its last item does not exist.
func (t terminal) order() (o Order, valid bool) {
	o = Order{W: t.w, D: t.district(), Customer: t.customer(), Entered: t.now, LineCount: t.between(5, 15), AllLocal: true}
	for range o.LineCount {
		l := Line{Item: t.nonUniform(itemSkew, 1, t.items()), Supplier: t.warehouse(1), Quantity: t.between(1, 10)}
		l.Amount = int64(l.Quantity) * t.prices[l.Item]
		l.Dist = t.warehouses[l.Supplier-1].Stock[l.Item-1].Dist[(o.D-1)*distLength:][:distLength]
		o.Lines = append(o.Lines, l)
		o.AllLocal = o.AllLocal && l.Supplier == t.w
	}
	slices.SortFunc(o.Lines, func(a, b Line) int { return cmp.Or(a.Item-b.Item, a.Supplier-b.Supplier) })
	if t.percent(1) {
		o.Lines[o.LineCount-1].Item = t.items() + 1
		return o, false
	}
	return o, true
}

// payment follows clause 2.5.1.
func (t terminal) payment() Payment {
	p := Payment{Payer: t.who(t.warehouse(15)), W: t.w, D: t.district(), Date: t.now, Amount: int64(t.between(1_00, 5000_00))}
	if p.Payer.W == p.W {
		p.Payer.D = p.D
	}
	home := t.warehouses[p.W-1]
	p.Data = home.Warehouse.Name + "    " + home.Districts[p.D-1].District.Name
	return p
}

// who selects a customer of a warehouse, as in clause 2.6.1.
func (t terminal) who(w int) Who {
	if t.percent(60) {
		return Who{W: w, D: t.district(), Last: lastName(t.nonUniform(soughtNameSkew, 0, t.lastNames()-1))}
	}
	return Who{W: w, D: t.district(), ID: t.customer()}
}

// delivery follows clause 2.7.1.
func (t terminal) delivery() Delivery {
	return Delivery{W: t.w, Carrier: t.between(1, 10), Date: t.now}
}

// threshold follows clause 2.8.1.
func (t terminal) threshold() int { return t.between(10, 20) }

func (t terminal) district() int { return t.between(1, Districts) }
func (t terminal) customer() int { return t.nonUniform(customerSkew, 1, t.customers()) }

// warehouse returns another warehouse in the given percentage of cases, and otherwise the terminal's own.
func (t terminal) warehouse(remote int) int {
	if t.Warehouses == 1 || !t.percent(remote) {
		return t.w
	}
	return (t.w+t.IntN(t.Warehouses-1))%t.Warehouses + 1
}
