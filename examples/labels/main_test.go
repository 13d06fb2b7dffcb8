package main

import (
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

func TestShip(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	w := grainstest.New(t, NewParcelKind(), notices, NewLabelsKind(workflow.Limits{}))
	if err := ParcelAt(w, "p1").Ship(ctx, Parcel{Seller: "ann", Address: "1 Mill Lane"}); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	leases, err := LabelsAt(w, "main").Take(ctx, workflow.Take{})
	if err != nil || len(leases) != 1 {
		t.Fatal(leases, err)
	}
	if err := LabelsAt(w, "main").Finish(ctx, workflow.Outcome[string]{Token: leases[0].Token, Reply: "a label"}); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	if p, err := ParcelAt(w, "p1").Show(ctx); err != nil || p.Label != "a label" {
		t.Error(p, err)
	}
	if left, err := NoticesAt(w, "main").Stats(ctx); err != nil || left != (workflow.Stats{}) {
		t.Error(left, err)
	}
}
