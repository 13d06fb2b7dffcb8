package main

import (
	"time"

	"github.com/quern-io/quern/grains"
)

// Fleet has no state, because its dashboard queries the couriers and the orders.
//
//quern:kind
type Fleet struct{}

// city is the key of the only fleet.
const city = "city"

// Deliveries has the orders that have just been delivered.
var Deliveries = grains.NewFeed[Order](FleetKind, "deliveries").Public().KeepFor(10 * time.Minute)

// Announce tells the followers about a delivery.
//
//quern:internal
func (*Fleet) Announce(t *grains.Turn, o Order) { Deliveries.Append(t, o) }

// Dashboard is what the page shows.
type Dashboard struct {
	Couriers  []*Courier // the best 50, best first
	Orders    []*Order   // the oldest 100 that are open
	Delivered int64
	Km        float64
	Watching  []string
}

// Dashboard returns the whole fleet. Its watchers get a new reply whenever any part of it changes.
func (*Fleet) Dashboard(q *grains.Query) (Dashboard, error) {
	d := Dashboard{Watching: q.Watchers()}
	couriers, _, err := CourierIndexes.ByScore.Page(q, q, grains.Range[Score]{Backward: true}, 50)
	if err != nil {
		return d, err
	}
	for _, c := range couriers {
		d.Couriers = append(d.Couriers, c.State)
	}
	orders, _, err := OrderIndexes.Pending.Page(q, q, grains.Range[time.Time]{}, 100)
	if err != nil {
		return d, err
	}
	for _, o := range orders {
		d.Orders = append(d.Orders, o.State)
	}
	if d.Delivered, err = CourierIndexes.ByScore.Sum(q, q, "Deliveries"); err != nil {
		return d, err
	}
	d.Km, err = CourierIndexes.ByScore.SumFloat(q, q, "Km")
	return d, err
}
