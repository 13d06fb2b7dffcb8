package main

import (
	"context"
	"errors"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
)

// The refusals of a Throttle and of a Plan.
const (
	TooFast = failure.Refusal("TOO_FAST")
	UsedUp  = failure.Refusal("USED_UP")
)

// Throttle allows ten calls in each second. It stores nothing.
//
//quern:kind
type Throttle struct {
	Ends  time.Time `json:"-"`
	Calls int       `json:"-"`
}

// Pass may count a retry twice, which does little harm.
//
//quern:repeatable
func (th *Throttle) Pass(t *grains.Turn) error {
	if !t.Now().Before(th.Ends) {
		th.Ends, th.Calls = t.Now().Add(time.Second), 0
	}
	if th.Calls == 10 {
		return TooFast.Refuse("too many calls").After(th.Ends.Sub(t.Now()))
	}
	th.Calls++
	return nil
}

// Plan has the units that a customer has left. They are negative if the customer owes some.
//
//quern:kind
type Plan struct{ Left int64 }

// Spend refuses without a delay, so that its idempotency key keeps the refusal.
func (p *Plan) Spend(_ *grains.Turn, units int64) error {
	if units > p.Left {
		return UsedUp
	}
	p.Left -= units
	return nil
}

// Adjust adds units, or charges for some regardless of what is left. It returns the result.
func (p *Plan) Adjust(_ *grains.Turn, units int64) int64 {
	p.Left += units
	return p.Left
}

// bill charges for a request that was served although its Spend had timed out. Repeat it until it succeeds.
func bill(ctx context.Context, to handles.Invoker, customer, id string, units int64) error {
	err := PlanAt(to, customer).IdempotencyKey(id).Spend(ctx, units)
	if errors.Is(err, UsedUp) {
		_, err = PlanAt(to, customer).IdempotencyKey(id+"/owed").Adjust(ctx, -units)
	}
	return err
}
