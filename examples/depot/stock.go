package main

import (
	"fmt"

	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/quern-io/quern/examples/depot/depotv1"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
)

const soldOut = failure.Refusal("SOLD_OUT")

// stocks implements depotv1.StockGrain.
type stocks struct{}

func (stocks) Add(s *depotv1.StockState, _ *grains.Turn, in *depotv1.Amount) (*depotv1.Amount, error) {
	s.Units += in.GetUnits()
	return &depotv1.Amount{Units: s.GetUnits()}, nil
}

func (stocks) Take(s *depotv1.StockState, _ *grains.Turn, in *depotv1.Amount) (*depotv1.Amount, error) {
	if s.GetUnits() < in.GetUnits() {
		return nil, soldOut
	}
	s.Units -= in.GetUnits()
	return &depotv1.Amount{Units: s.GetUnits()}, nil
}

func (stocks) Get(s *depotv1.StockState, _ *grains.View, _ *emptypb.Empty) (*depotv1.Amount, error) {
	return &depotv1.Amount{Units: s.GetUnits()}, nil
}

var byUnits = grains.NewIndex[depotv1.StockState, int64](depotv1.StockKind, "ByUnits")

func (stocks) Total(_ *depotv1.StockState, q *grains.Query, _ *emptypb.Empty) (*depotv1.Amount, error) {
	sum, err := byUnits.Sum(q, q, "")
	return &depotv1.Amount{Units: sum}, err
}

var stockKind = depotv1.NewStockKind(stocks{},
	grains.OnIndex(byUnits, func(s *depotv1.StockState) []int64 { return []int64{s.GetUnits()} }))

func (stocks) Reorder(s *depotv1.StockState, t *grains.Turn, in *depotv1.Amount) (*emptypb.Empty, error) {
	s.Orders++
	run := fmt.Sprint(t.Key(), "/", s.GetOrders())
	SendToRestock(t, run).Start(&depotv1.Order{Product: t.Key(), Units: in.GetUnits()})
	return &emptypb.Empty{}, nil
}
