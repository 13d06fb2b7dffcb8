//go:build long

package console

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/workflow"
)

type invoice struct {
	Customer string
	Cents    int
}

var (
	dunning   = workflow.New[invoice, string]("Dunning")
	reinstate = workflow.NewSignal[bool]("Dunning", "Reinstate")
	charge    = workflow.NewStep[invoice, string]("Charge")
	remind    = workflow.NewStep[invoice, string]("Remind")
	suspend   = grains.Write[string, string]("Customer", "Suspend")
)

// dun charges an invoice twice, and then suspends the customer. Some amounts make it go wrong.
func dun(w *workflow.Run, in invoice) (string, error) {
	for i := 0; in.Cents == 3 && i < 250; i++ {
		w.Scope(i).Timer("later", time.Hour)
	}
	for _, try := range []string{"first", "second"} {
		if receipt, err := charge.Do(w.Scope(try), in); err == nil {
			return receipt, nil
		}
		if in.Cents == 1 {
			panic(odd)
		}
		if try == "first" {
			_, _ = remind.Do(w, in)
			_ = w.Sleep("grace", 1500*time.Millisecond)
		}
	}
	_, err := workflow.Call(w, suspend, in.Customer, "unpaid")
	w.Report("suspended")
	_, waited := reinstate.Wait(w, 30*24*time.Hour)
	return "", errors.Join(err, waited)
}

func billing() []*grains.Kind {
	decline := func(_ *workflow.Attempt, in invoice) (string, error) {
		if in.Cents == 2 {
			return "", errors.New(odd)
		}
		return "", failure.Refusal("CARD_DECLINED").Refuse("the card has expired")
	}
	mail := func(_ *workflow.Attempt, in invoice) (string, error) {
		return "sent to " + in.Customer + "@example.com", nil
	}
	return []*grains.Kind{
		dunning.Kind(dun, workflow.OnSignal(reinstate), workflow.OnStep(charge, decline), workflow.OnStep(remind, mail)),
		grains.New("Customer", grains.OnWrite(suspend, func(status *string, _ *grains.Turn, why string) (string, error) {
			*status = "suspended: " + why
			return *status, nil
		})),
	}
}

// TestTimeline finds out why a customer was suspended, why a run is blocked, and why a step does not end.
func TestTimeline(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	n := openNodes(t, quern.Config{Shards: 8, Kinds: billing()})[0]
	for key, cents := range map[string]int{"inv-1042": 4900, odd: 1, "failing": 2, "long": 3} {
		_, err := dunning.Start.Call(grains.WithUser(t.Context(), "billing"), n, key, invoice{"ann", cents})
		must(t, err)
	}
	b.Open("http://" + n.HTTPAddr())
	b.Shows(".findings", `is blocked.*quern workflow abort Dunning`)
	b.Use("Open the grain")
	b.Shows("#run", `^Run: blocked since .*Why it is blocked.*<img src=x>`)
	b.audit("blocked run")

	b.openKey("Dunning", "inv-1042")
	b.Shows("#timeline tbody", `first:Charge.*CARD_DECLINED: the card has expired.*Remind.*sent to ann.*grace.*Done.*second:Charge.*`+
		`Customer.Suspend \(call ann\).*suspended: unpaid.*Reinstate.*Waiting for the signal until`)
	b.Shows("#run", `Progress\s+"suspended".*Started.* for billing with {"Customer":"ann",\s*"Cents":4900}`)
	b.audit("timeline")
	b.picture("console-timeline", browser.Screen{Width: laptop.Width, Height: 800, Scheme: "light"})
	b.Use("ann")
	b.Shows("main", `^ann\s+Kind Customer`)

	b.openKey("Dunning", "failing")
	b.Shows("#timeline tbody", `Running; attempts: \d+, last error: .*<img src=x>`)
	b.audit("failing step")
	_, err := dunning.Abort.Call(t.Context(), n, "failing", "gave up")
	must(t, err)
	b.Shows("main", `Run: stopped .*RUN_CANCELED: gave up.*Unknown, because the run was aborted`)

	b.openKey("Dunning", "long")
	b.Shows("#timeline", `^100 of 256 operations.*\s0:later.*\s49:later.*\s206:later.*Reinstate`)
	b.audit("long timeline")
	b.Use("Earlier operations")
	b.Shows("#timeline", `^100 of 256 operations.*\s205:later[^:]*:[^:]*:[^:]*$`)

	b.openKey("Dunning", "nobody")
	b.Shows("main", `This key has no run`)
}
