package wallet

import (
	"context"
	"time"

	"github.com/quern-io/quern/workflow"
)

// Cards is a payment provider. It charges only once for each id.
type Cards interface {
	Charge(ctx context.Context, id, customer string, cents int64) error
}

// TopUp is a workflow. Its fields are signals, which come from outside.
//
//quern:workflow
type TopUp struct {
	Confirm workflow.Signal[struct{}]
}

// Run is the workflow's function. It returns the new balance.
func (u TopUp) Run(w *workflow.Run, p Payment) (int64, error) {
	if _, err := u.Confirm.Wait(w, time.Hour); err != nil {
		return 0, err // such as workflow.TimedOut
	}
	if err := TopUpStep(w).Charge(p); err != nil {
		return 0, err
	}
	return AccountFrom(w, p.To).Deposit(p.Cents)
}

// Charge is a step, because it takes an Attempt.
//
//quern:retries timeout=10s
func (TopUp) Charge(cards Cards, a *workflow.Attempt, p Payment) error {
	return cards.Charge(a, a.ID(), p.To, p.Cents)
}

// Bonuses is a queue.
//
//quern:queue
type Bonuses struct{}

// Grant is one attempt of a job.
func (Bonuses) Grant(a *workflow.Attempt, p Payment) (int64, error) {
	return AccountAt(a, p.To).Deposit(a, p.Cents)
}
