package main

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

func TestThrottle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, err := quern.Open(t.Context(), quern.Config{Store: quern.StoreMemory, Kinds: []*grains.Kind{NewThrottleKind()}})
		if err != nil {
			t.Fatal(err)
		}
		defer node.Close(context.WithoutCancel(t.Context()))
		for range 2 {
			passed := 0
			for passed < 100 && ThrottleAt(node, "ann").Pass(t.Context()) == nil {
				passed++
			}
			e, _ := errors.AsType[*failure.Error](ThrottleAt(node, "ann").Pass(t.Context()))
			if passed != 10 || !e.NotNow() || e.RetryAfter != time.Second {
				t.Fatalf("%d calls have passed, and then came %#v", passed, e)
			}
			time.Sleep(e.RetryAfter)
		}
	})
}

func TestBillingAfterATimeout(t *testing.T) {
	w := grainstest.New(t, NewPlanKind())
	plan := PlanAt(w, "acme")
	if _, err := plan.Adjust(t.Context(), 10); err != nil {
		t.Fatal(err)
	}
	_ = plan.IdempotencyKey("applied").Spend(t.Context(), 4) // its reply is lost
	for _, id := range []string{"applied", "late", "refused", "refused"} {
		if err := bill(t.Context(), w, "acme", id, 4); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := plan.Adjust(t.Context(), 100); err != nil {
		t.Fatal(err)
	}
	for _, id := range []string{"late", "refused"} { // the first tries arrive after all
		_ = plan.IdempotencyKey(id).Spend(t.Context(), 4)
	}
	if left, err := plan.Adjust(t.Context(), 0); left != 110-3*4 || err != nil {
		t.Errorf("got %d and %v", left, err)
	}
}
