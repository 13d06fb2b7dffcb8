package main

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
	"github.com/quern-io/quern/handles"
)

// report runs the queries that the manual shows, and returns what they find.
func report(ctx context.Context, to handles.Invoker, now time.Time) (found []string, _ error) {
	for m, err := range ByCustomer.Find(ctx, to, "alice") {
		if err != nil {
			return nil, err
		}
		found = append(found, fmt.Sprint(m.Key, " costs ", m.State.Cents))
	}

	// The orders that have been unpaid for an hour, oldest first.
	overdue := ByDebt.Scan(ctx, to, grains.Range[Debt]{To: &Debt{false, now.Add(-time.Hour)}})
	for m, err := range overdue {
		if err != nil {
			return nil, err
		}
		found = append(found, m.Key+" is overdue")
	}
	for m, err := range grains.All[Order](ctx, to, "Order", grains.Range[string]{}) {
		if err != nil {
			return nil, err
		}
		found = append(found, m.Key)
	}
	return found, nil
}

func TestQueries(t *testing.T) {
	w := grainstest.Strict(t, orders)
	for i, customer := range []string{"bob", "alice", "bob"} {
		w.Advance(time.Hour)
		if _, err := Place.Call(t.Context(), w, fmt.Sprint("o", i), Purchase{customer, 250}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := Pay.Call(t.Context(), w, "o1", struct{}{}); err != nil {
		t.Fatal(err)
	}
	var now time.Time
	for m := range ByCustomer.Find(t.Context(), w, "bob") {
		now = m.State.Placed
	}
	if found, err := report(t.Context(), w, now); fmt.Sprint(found) != "[o1 costs 250 o0 is overdue o0 o1 o2]" || err != nil {
		t.Errorf("got %q, %v", found, err)
	}
}
