package declared

import (
	"errors"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

// Loan pays money into the account that has the run's key, once a clerk has approved it.
//
//quern:workflow
//quern:with UpgradeRequest(fromEuros)
type Loan struct {
	checks

	// Approve names the clerk.
	//
	//quern:with StoredAs("Sign")
	Approve workflow.Signal[string]
	Collect workflow.Signal[struct{}]
}

var fromEuros = grains.UpgradeValue(1, func(euros int32) (int64, error) { return 100 * int64(euros), nil })

// Run returns the new balance.
func (l Loan) Run(w *workflow.Run, cents int64) (int64, error) {
	if err := LoanStep(w).Screen(); err != nil {
		return 0, err
	}
	clerk, unapproved := l.Approve.Wait(w, time.Hour)
	_, uncollected := l.Collect.Wait(w, time.Hour)
	if err := errors.Join(unapproved, uncollected); err != nil {
		return 0, err
	}
	fee, unrated := RatingsFrom(w, "main").Do(workflow.Job[string]{Request: clerk})
	uncharged := FeesFrom(w, "main").Do(workflow.Job[int64]{Request: fee})
	_, unpaid := AccountFrom(w, w.Key()).Deposit(cents)
	balance, err := AccountFrom(w, w.Key()).Balance()
	return balance, errors.Join(unrated, uncharged, unpaid, err, auditFrom(w, w.Key()).Do())
}

// checks has a step that two workflows share.
type checks struct{}

// Screen has neither a request nor a reply.
//
//quern:name Check
//quern:retries attempts=2 first=90s
//quern:with Interruptible()
func (checks) Screen(alarm func() error, _ *workflow.Attempt) error { return alarm() }

//quern:workflow
type audit struct{ checks }

func (audit) Run(w *workflow.Run) error { return auditStep(w).Screen() }

// Ratings is a queue for workers.
//
//quern:queue
//quern:retries timeout=1h attempts=3
type Ratings func(clerk string) (fee int64)

// Fees is a queue with a function.
//
//quern:queue
type Fees struct{}

// Charge is one attempt of a job.
//
//quern:retries attempts=1
func (Fees) Charge(cards Cards, _ *workflow.Attempt, cents int64) error { return cards(cents) }
