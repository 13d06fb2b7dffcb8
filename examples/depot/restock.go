package main

import (
	"github.com/quern-io/quern/examples/depot/depotv1"
	"github.com/quern-io/quern/workflow"
)

//go:generate go run github.com/quern-io/quern/cmd/quern-generate

// Restock buys units from the supplier, and adds them to the stock.
//
//quern:workflow
type Restock struct{}

// Run returns the new stock.
func (Restock) Run(w *workflow.Run, order *depotv1.Order) (*depotv1.Amount, error) {
	delivered, err := RestockStep(w).Purchase(order)
	if err != nil {
		return nil, err
	}
	return workflow.Call(w, depotv1.StockMethods.Add, order.GetProduct(), delivered)
}

// Purchase stands for a call to the supplier.
func (Restock) Purchase(_ *workflow.Attempt, order *depotv1.Order) (*depotv1.Amount, error) {
	return &depotv1.Amount{Units: order.GetUnits()}, nil
}
