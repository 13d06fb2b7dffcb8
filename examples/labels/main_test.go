package main

import (
	"testing"

	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/workflow"
)

func TestShip(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	w := grainstest.Strict(t, NewParcelKind(), notices, Labels.Kind(workflow.Limits{}, nil))
	if err := ParcelAt(w, "p1").Ship(ctx, Parcel{Seller: "ann", Address: "1 Mill Lane"}); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	leases, err := Labels.Take.Call(ctx, w, "main", workflow.Take{})
	if err != nil || len(leases) != 1 {
		t.Fatal(leases, err)
	}
	if _, err := Labels.Finish.Call(ctx, w, "main", workflow.Outcome[string]{Token: leases[0].Token, Reply: "a label"}); err != nil {
		t.Fatal(err)
	}
	w.Settle()
	if p, err := ParcelAt(w, "p1").Show(ctx); err != nil || p.Label != "a label" {
		t.Error(p, err)
	}
	if left, err := Notices.Stats.Call(ctx, w, "main", struct{}{}); err != nil || left != (workflow.Stats{}) {
		t.Error(left, err)
	}
}
