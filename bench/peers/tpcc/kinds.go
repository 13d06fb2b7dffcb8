package tpcc

import (
	"fmt"
	"slices"
	"strings"

	"github.com/quern-io/quern/grains"
)

// This file has the handlers of the five transactions. A warehouse consists of twelve grains: itself, its depot and
// its districts. Orders are entries of their district, because a transaction cannot compute the key of a grain.

// Kinds returns the kinds that the nodes of a [Quern] must serve.
func Kinds() []*grains.Kind {
	return []*grains.Kind{NewWarehouseKind(), NewDistrictKind(), NewDepotKind()}
}

// Depot is the grain that has the stock of a warehouse.
//
//quern:kind
type Depot struct{}

var (
	stock = grains.NewTable[int, Stock](DepotKind, "stock")

	customers        = grains.NewTable[int, Customer](DistrictKind, "customers")
	customersByName  = grains.NewTable[customerName, struct{}](DistrictKind, "customersByName")
	orders           = grains.NewTable[int, Order](DistrictKind, "orders")
	ordersByCustomer = grains.NewTable[customerOrder, struct{}](DistrictKind, "ordersByCustomer")
	newOrders        = grains.NewTable[int, struct{}](DistrictKind, "newOrders")
	history          = grains.NewFeed[History](DistrictKind, "history")
)

type customerName struct {
	Last, First string
	ID          int
}

type customerOrder struct{ Customer, Order int }

// TaxRate returns the warehouse's tax.
func (w *Warehouse) TaxRate(*grains.View) int64 { return w.Tax }

// Enter numbers and stores an order. It returns the parts of the confirmation that the district knows.
func (d *District) Enter(t *grains.Turn, o Order) (Confirmation, error) {
	c, err := findCustomer(t, Who{ID: o.Customer})
	if err != nil {
		return Confirmation{}, err
	}
	o.ID = d.NextOrder
	d.NextOrder++
	insertOrder(t, o)
	newOrders.Put(t, o.ID, struct{}{})
	return Confirmation{Order: o.ID, DistrictTax: d.Tax, Last: c.Last, Credit: c.Credit, Discount: c.Discount}, nil
}

func insertOrder(t *grains.Turn, o Order) {
	orders.Put(t, o.ID, o)
	ordersByCustomer.Put(t, customerOrder{o.Customer, o.ID}, struct{}{})
}

// Demand is what a line of an order asks of its supplier.
type Demand struct {
	Item, Quantity int
	Remote         bool
}

// Take takes items from the stock, and refills those that run low.
//
//quern:refuses UnknownItem
func (*Depot) Take(t *grains.Turn, demands []Demand) ([]Supply, error) {
	supplies := make([]Supply, len(demands))
	for i, d := range demands {
		s, ok := stock.Get(t, d.Item)
		if !ok {
			return nil, UnknownItem
		}
		s.Quantity -= d.Quantity
		if s.Quantity < 10 {
			s.Quantity += 91
		}
		s.YTD += d.Quantity
		s.Orders++
		if d.Remote {
			s.RemoteOrders++
		}
		stock.Put(t, d.Item, s)
		supplies[i] = Supply{Quantity: s.Quantity, Original: strings.Contains(s.Data, original)}
	}
	return supplies, nil
}

// Collect adds to the warehouse's income, and returns its address.
func (w *Warehouse) Collect(_ *grains.Turn, amount int64) string {
	w.YTD += amount
	return w.Address
}

// Collect adds to the district's income, and returns its address.
func (d *District) Collect(_ *grains.Turn, amount int64) string {
	d.YTD += amount
	return d.Address
}

// Pay books the payment of one of the district's customers, and returns the customer as a receipt shows it.
func (*District) Pay(t *grains.Turn, p Payment) (Customer, error) {
	c, err := findCustomer(t, p.Payer)
	if err != nil {
		return c, err
	}
	c.Balance -= p.Amount
	c.YTD += p.Amount
	c.Payments++
	shown := ""
	if c.Credit == badCredit {
		c.Data = fmt.Sprintf("%d %d %d %d %d %d %s", c.ID, c.D, c.W, p.D, p.W, p.Amount, c.Data)
		c.Data = c.Data[:min(len(c.Data), 500)]
		shown = c.Data[:200]
	}
	customers.Put(t, c.ID, c)
	history.Append(t, History{CustomerW: c.W, CustomerD: c.D, Customer: c.ID, W: p.W, D: p.D, Date: p.Date, Amount: p.Amount, Data: p.Data})
	c.Data = shown
	return c, nil
}

// Status returns a customer's latest order. Every customer has one.
func (*District) Status(t *grains.View, who Who) (Status, error) {
	c, err := findCustomer(t, who)
	if err != nil {
		return Status{}, err
	}
	s := Status{First: c.First, Middle: c.Middle, Last: c.Last, Balance: c.Balance}
	for latest := range ordersByCustomer.Before(t, customerOrder{Customer: c.ID + 1}) {
		s.Order, _ = orders.Get(t, latest.Order)
		break
	}
	return s, nil
}

// Deliver delivers the oldest new order, and bills its customer. It returns the order's number, or 0 if there is none.
func (*District) Deliver(t *grains.Turn, d Delivery) (int, error) {
	var o Order
	for id := range newOrders.All(t) {
		o, _ = orders.Get(t, id)
		break
	}
	if o.ID == 0 {
		return 0, nil
	}
	c, err := findCustomer(t, Who{ID: o.Customer})
	if err != nil {
		return 0, err
	}
	o.Carrier = d.Carrier
	for i := range o.Lines {
		o.Lines[i].Delivered = d.Date
		c.Balance += o.Lines[i].Amount
	}
	c.Deliveries++
	newOrders.Delete(t, o.ID)
	orders.Put(t, o.ID, o)
	customers.Put(t, c.ID, c)
	return o.ID, nil
}

// RecentItems returns the distinct items of the last 20 orders.
func (d *District) RecentItems(t *grains.View) (items []int) {
	for _, o := range orders.From(t, d.NextOrder-20) {
		for _, l := range o.Lines {
			items = append(items, l.Item)
		}
	}
	slices.Sort(items)
	return slices.Compact(items)
}

// Level asks about the stock of some items.
type Level struct {
	Items     []int
	Threshold int
}

// CountLow counts the items whose stock is below the threshold.
func (*Depot) CountLow(t *grains.View, l Level) (low int) {
	for _, item := range l.Items {
		if s, ok := stock.Get(t, item); ok && s.Quantity < l.Threshold {
			low++
		}
	}
	return low
}

func findCustomer(t grains.Reader, who Who) (Customer, error) {
	if who.ID == 0 {
		who.ID = middleNamesake(t, who.Last)
	}
	c, ok := customers.Get(t, who.ID)
	if !ok {
		return c, fmt.Errorf("tpcc: there is no customer %+v", who)
	}
	return c, nil
}

// middleNamesake returns the middle one of the customers with a last name, or 0 if there is none.
func middleNamesake(t grains.Reader, last string) int {
	var ids []int
	for name := range customersByName.From(t, customerName{Last: last}) {
		if name.Last != last {
			break
		}
		ids = append(ids, name.ID)
	}
	if len(ids) == 0 {
		return 0
	}
	return ids[(len(ids)-1)/2]
}
