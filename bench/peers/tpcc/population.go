package tpcc

import (
	"fmt"
	"math/rand/v2"
)

// Scale is the size of a population.
type Scale struct {
	Warehouses int
	// Divisor divides the numbers of items, customers and orders. With 1, they are those of the specification.
	Divisor int
}

const maxDivisor = 1000

func (s Scale) items() int { return 100_000 / s.Divisor }

// These numbers apply to each district, which begins with one order for each customer.
func (s Scale) customers() int       { return 3000 / s.Divisor }
func (s Scale) lastNames() int       { return 1000 / s.Divisor }
func (s Scale) deliveredOrders() int { return 2100 / s.Divisor }

// Population has the initial rows of clause 4.3.3. It is immutable, and depends only on its scale.
// The terminals also use it as their cache of the columns that never change.
type Population struct {
	Scale

	prices     map[int]int64 // by item
	warehouses []*WarehouseRows
}

const (
	loadDate     = 1_700_000_000_000
	firstPayment = 10_00
)

// NewPopulation returns an error only if the scale is invalid.
func NewPopulation(s Scale) (*Population, error) {
	if s.Warehouses < 1 || s.Divisor < 1 || s.Divisor > maxDivisor {
		return nil, fmt.Errorf("tpcc: invalid scale %+v: it needs a warehouse, and a divisor from 1 to %d", s, maxDivisor)
	}
	r := dice{rand.New(rand.NewPCG(1, 1))}
	p := &Population{Scale: s, prices: make(map[int]int64)}
	for item := 1; item <= s.items(); item++ {
		p.prices[item] = int64(r.between(1_00, 100_00))
	}
	for w := 1; w <= s.Warehouses; w++ {
		p.warehouses = append(p.warehouses, s.drawWarehouse(r, w))
	}
	return p, nil
}

// Terminals returns the number of terminals.
func (s Scale) Terminals() int { return s.Warehouses * Districts }

func (s Scale) drawWarehouse(r dice, w int) *WarehouseRows {
	rows := &WarehouseRows{Warehouse: Warehouse{
		W: w, Name: r.text(6, 10), Address: r.address(),
		Tax: int64(r.between(0, 2000)), YTD: Districts * firstPayment * int64(s.customers()),
	}}
	for item := 1; item <= s.items(); item++ {
		rows.Stock = append(rows.Stock, drawStock(r, w, item))
	}
	for i := range rows.Districts {
		rows.Districts[i] = s.drawDistrict(r, w, i+1)
	}
	return rows
}

func drawStock(r dice, w, item int) Stock {
	data := []byte(r.text(26, 50))
	if r.percent(10) {
		copy(data[r.between(0, len(data)-len(original)):], original)
	}
	return Stock{W: w, Item: item, Quantity: r.between(10, 100), Dist: r.chars(letters, Districts*distLength), Data: string(data)}
}

func (s Scale) drawDistrict(r dice, w, d int) DistrictRows {
	rows := DistrictRows{District: District{
		W: w, D: d, Name: r.text(6, 10), Address: r.address(),
		Tax: int64(r.between(0, 2000)), YTD: firstPayment * int64(s.customers()), NextOrder: s.customers() + 1,
	}}
	for i, buyer := range r.Perm(s.customers()) {
		id := i + 1
		rows.Customers = append(rows.Customers, s.drawCustomer(r, w, d, id))
		rows.History = append(rows.History, History{
			CustomerW: w, CustomerD: d, Customer: id, W: w, D: d, Date: loadDate, Amount: firstPayment, Data: r.text(12, 24),
		})
		rows.Orders = append(rows.Orders, s.drawOrder(r, w, d, id, buyer+1))
		if id > s.deliveredOrders() {
			rows.NewOrders = append(rows.NewOrders, id)
		}
	}
	return rows
}

func (s Scale) drawCustomer(r dice, w, d, id int) Customer {
	name := id - 1 // every name occurs
	if name >= s.lastNames() {
		name = r.nonUniform(loadedNameSkew, 0, s.lastNames()-1)
	}
	credit := goodCredit
	if r.percent(10) {
		credit = badCredit
	}
	return Customer{
		W: w, D: d, ID: id,
		First: r.text(8, 16), Middle: "OE", Last: lastName(name),
		Address: r.address(), Phone: r.chars(digits, 16), Since: loadDate,
		Credit: credit, Limit: 50_000_00, Discount: int64(r.between(0, 5000)),
		Balance: -firstPayment, YTD: firstPayment, Payments: 1,
		Data: r.text(300, 500),
	}
}

func (s Scale) drawOrder(r dice, w, d, id, customer int) Order {
	o := Order{W: w, D: d, ID: id, Customer: customer, Entered: loadDate, LineCount: r.between(5, 15), AllLocal: true}
	delivered := id <= s.deliveredOrders()
	if delivered {
		o.Carrier = r.between(1, 10)
	}
	for range o.LineCount {
		l := Line{Item: r.between(1, s.items()), Supplier: w, Quantity: 5, Dist: r.chars(letters, distLength)}
		if delivered {
			l.Delivered = loadDate
		} else {
			l.Amount = int64(r.between(1, 9999_99))
		}
		o.Lines = append(o.Lines, l)
	}
	return o
}
