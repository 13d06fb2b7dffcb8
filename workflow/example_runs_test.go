package workflow_test

import (
	"cmp"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/workflow"
)

var (
	ship     = workflow.New[string, string]("Ship")
	approval = workflow.NewSignal[bool]("Order", "Approve")
	charge   = workflow.NewStep[int, string]("Charge")
)

func ExampleWorkflow_Go() {
	address := workflow.NewSignal[string]("Ship", "Address")
	workflow.New[string, string]("Delivery").Kind(func(w *workflow.Run, street string) (string, error) {
		parcel := ship.Go(w, w.Key(), "books")
		_, err := workflow.Call(w, address.WriteMethod, w.Key(), street)
		if err != nil {
			return "", err
		}
		return parcel.Wait(w)
	})
}

func ExampleSignal_Go() {
	const month = 30 * 24 * time.Hour
	subscription, stop := workflow.New[int, string]("Subscription"), workflow.NewSignal[string]("Subscription", "Stop")
	_ = func(w *workflow.Run, cents int) (string, error) {
		notice := stop.Go(w, workflow.Forever)
		if workflow.First(w, notice, w.Timer("month", month)) == 0 {
			return notice.Wait(w)
		}
		_, err := charge.Do(w, cents) // a notice that arrives now is read in the next round
		return "", cmp.Or(err, subscription.Again(cents))
	}
}

func ExampleSignal_WaitUntil() {
	_ = func(w *workflow.Run, cents int) (bool, error) {
		deadline := w.Now().Add(72 * time.Hour)
		if _, err := charge.Do(w, cents); err != nil {
			return false, err
		}
		return approval.WaitUntil(w, deadline) // also GoUntil, w.SleepUntil and w.TimerUntil
	}
}

func ExampleStep_Interruptible() {
	create, remove := workflow.NewStep[int, string]("Create"), workflow.NewStep[string, struct{}]("Delete")
	deleteServer := func(w *workflow.Run) error {
		_, err := remove.Do(w, w.Key())
		return err
	}
	_ = func(w *workflow.Run, size int) (string, error) {
		w.Undo("delete", deleteServer) // waits until the attempt has returned
		return create.Interruptible().Do(w, size)
	}
}

func ExampleStep_StoredAs() {
	payByCard := workflow.NewStep[int, string]("PayByCard").StoredAs("Pay")
	_ = func(w *workflow.Run, euros int) (string, error) { return payByCard.Do(w, 100*euros) }
}

func ExampleRun_Removed() {
	sendMail := workflow.NewStep[string, string]("SendMail")
	_ = func(w *workflow.Run, text string) (string, error) {
		w.Removed("SendFax")
		return sendMail.Do(w, text) // a run that was sending the fax needs a Retry
	}
}

func ExampleStep_UpgradeReply() {
	type Price struct {
		Cents    int
		Currency string
	}
	quote := workflow.NewStep[string, Price]("Quote").UpgradeReply(
		grains.UpgradeValue(1, func(cents int) (Price, error) { return Price{Cents: cents, Currency: "EUR"}, nil }))
	_ = func(w *workflow.Run, _ struct{}) (Price, error) { return quote.Do(w, w.Key()) }
}

func ExampleUpgradeJob() {
	type Price struct {
		Cents    int
		Currency string
	}
	bills := workflow.NewQueue[Price, string]("Bills").UpgradeRequest(
		workflow.UpgradeJob(1, func(cents int) (Price, error) { return Price{Cents: cents, Currency: "EUR"}, nil }))
	bills.Kind(workflow.Limits{}, nil)
}
