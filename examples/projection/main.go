// Command projection runs a node with orders, or keeps a PostgreSQL table equal to those orders.
//
//	projection --data ./orders
//	projection project 127.0.0.1:7411 postgres://localhost/reports
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
)

type Order struct {
	Customer string
	Cents    int64
	Paid     bool
	Placed   time.Time
}

type Purchase struct {
	Customer string
	Cents    int64
}

type Debt struct {
	Paid   bool
	Placed time.Time
}

var (
	Place  = grains.Write[Purchase, struct{}]("Order", "Place")
	Pay    = grains.Write[struct{}, struct{}]("Order", "Pay")
	Cancel = grains.Write[struct{}, struct{}]("Order", "Cancel")
)

func (o *Order) Place(t *grains.Turn, p Purchase) (struct{}, error) {
	if strings.ContainsRune(t.Key()+p.Customer, 0) { // PostgreSQL's text cannot hold this character
		return struct{}{}, failure.Refusal("INVALID_NAME")
	}
	*o = Order{Customer: p.Customer, Cents: p.Cents, Placed: t.Now()}
	return struct{}{}, nil
}

func (o *Order) Pay(*grains.Turn, struct{}) (struct{}, error) {
	if o.Placed.IsZero() {
		return struct{}{}, failure.Refusal("NO_ORDER")
	}
	o.Paid = true
	return struct{}{}, nil
}

func (*Order) Cancel(t *grains.Turn, _ struct{}) (struct{}, error) {
	t.Delete()
	return struct{}{}, nil
}

var (
	ByCustomer = grains.NewIndex[Order, string]("Order", "byCustomer")
	ByDebt     = grains.NewIndex[Order, Debt]("Order", "byDebt")
)

var orders = grains.New("Order",
	grains.OnWrite(Place, (*Order).Place),
	grains.OnWrite(Pay, (*Order).Pay),
	grains.OnWrite(Cancel, (*Order).Cancel),
	grains.OnIndex(ByCustomer, func(o *Order) []string { return []string{o.Customer} }),
	grains.OnIndex(ByDebt, func(o *Order) []Debt { return []Debt{{o.Paid, o.Placed}} }),
).TrackChanges()

func main() {
	if len(os.Args) < 2 || os.Args[1] != "project" {
		serve.Main(orders)
		return
	}
	err := errors.New("usage: projection project NODE_ADDRESS POSTGRES_URL")
	if len(os.Args) == 4 {
		err = project(context.Background(), os.Args[2], os.Args[3])
	}
	fmt.Fprintln(os.Stderr, err)
	os.Exit(1)
}
