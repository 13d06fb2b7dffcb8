//go:build long

package console

import (
	"errors"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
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
			if in.Cents == 4 {
				return "", failure.Refusal("WRITTEN_OFF")
			}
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
	for key, cents := range map[string]int{"inv-1042": 4900, odd: 1, "failing": 2, "long": 3, "dropped": 2, "small": 4} {
		_, err := dunning.Start.Call(grains.WithUser(t.Context(), "billing"), n, key, invoice{"ann", cents})
		must(t, err)
	}
	b.Open("http://" + n.HTTPAddr())
	b.Shows(".findings", `is blocked`)
	b.Run(`() => document.querySelectorAll(".findings summary").forEach((warning) => warning.click())`)
	b.Shows(".findings", `is blocked.*quern workflow abort Dunning`)
	b.Use("Open the run " + odd)
	b.Shows("#run", `Blocked since\s.*Why it is blocked.*<img src=x>`)
	b.audit("blocked run")
	b.Use("Retry")
	b.Use("Retry the run")
	b.Shows(".said", "The run was retried")

	b.openKey("Dunning", "inv-1042")
	b.Shows("#timeline tbody", `Charge\s+step · first.*CARD_DECLINED: the card has expired.*Remind.*sent to ann.*grace.*Done.*second.*`+
		`Customer.Suspend\s+call ann.*suspended: unpaid.*Reinstate.*Waiting\s+until`)
	b.Shows("main", `User\s+billing.*Request\s+Customer\s+ann\s+Cents\s+4900.*Progress\s+suspended`)
	b.audit("timeline")
	b.Use("Abort")
	b.Fill("dialog input", "paid in cash")
	b.Use("Abort the run")
	b.Shows("#timeline tbody", `Reinstate.*Aborted`)
	b.Use("ann")
	b.Shows("main", `^Keys\s+Customer\s+ann`)

	b.openKey("Dunning", "failing")
	b.Shows("#timeline tbody", `Retrying, \d+ attempts? so far.*<img src=x>`)
	b.audit("failing step")
	b.Use("Dunning")
	b.Shows("#runs", `failing\s+Running[^\n]*\s+Retrying, \d+ attempts? so far: [^\n]*<img src=x>`)
	b.lacks("not a refusal")
	b.openKey("Dunning", "failing")
	b.Use("Cancel")
	b.Fill("dialog input", "gave up")
	b.Use("Cancel the run")
	b.Shows(".title", `Canceling`)
	b.Use("Abort")
	b.Fill("dialog input", "gave up")
	b.Use("Abort the run")
	b.Shows("main", `Stopped.*RUN_CANCELED: gave up.*Unknown, because the run was aborted`)

	b.openKey("Dunning", "long")
	b.Shows("#timeline", `^100 of 256 operations.*#0\s.*#49\s.*#206\s.*Reinstate`)
	b.audit("long timeline")
	b.Use("Earlier operations")
	b.Shows("#timeline", `^100 of 256 operations.*#205\s[^#]*$`)

	b.openKey("Dunning", "small") // it has acted on its failure, so a retry would be refused
	b.Shows(".title", "Failed")
	b.Shows(".heading .toggles", "^$")
	b.Shows("#run", `Why it cannot be retried\s+A retry repeats`)

	b.Open("http://" + n.HTTPAddr() + "/console/#/key?kind=Dunning&key=dropped&stored=true")
	b.Shows("#messages", "Drop")
	b.Run(`() => [...document.querySelectorAll("#messages tr")].find((row) => row.innerText.includes("Charge")).querySelector("button:last-child").click()`)
	b.Use("Drop")
	b.Shows(".said", "The message was dropped")
	b.openKey("Dunning", "dropped")
	b.Shows("#timeline", "Pending, without a task or a timer")

	b.openKey("Dunning", "nobody")
	b.Shows("main", `This key has no run`)
}
