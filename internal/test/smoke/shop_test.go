//go:build smoke

package smoke

import (
	"os"
	"time"

	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/serve"
	"github.com/quern-io/quern/workflow"
)

// shopMain is a user's program. The test binary runs it under the name shop, which saves a build.
func shopMain() {
	labels := workflow.NewQueue[string, int]("Labels")
	serve.Main(shopAccounts(), shopNotes(), shopOrders(), labels.Kind(workflow.Limits{Retries: workflow.Retries{Timeout: time.Hour}}, nil))
}

// shopAccounts returns a kind with an index, a feed and messages. Bill sends a debit of 10 cents to another account,
// and that message gets stuck if the account lacks the money.
func shopAccounts() *grains.Kind {
	type account struct {
		City  string
		Cents int64
	}
	add := grains.Write[int64, int64]("Account", "Add")
	changes := grains.NewFeed[int64]("Account", "changes").Public()
	return grains.New("Account",
		grains.OnWrite(add, func(a *account, t *grains.Turn, cents int64) (int64, error) {
			if a.Cents+cents < 0 {
				return 0, failure.Refusal("NO_FUNDS")
			}
			a.Cents += cents
			changes.Append(t, cents)
			return a.Cents, nil
		}),
		grains.OnWrite(grains.Write[string, string]("Account", "Move"), func(a *account, _ *grains.SlowTurn, city string) (string, error) {
			a.City = city
			return city, nil
		}),
		grains.OnWrite(grains.Write[string, struct{}]("Account", "Bill"), func(_ *account, t *grains.Turn, payer string) (struct{}, error) {
			add.Send(t, payer, -10)
			return struct{}{}, nil
		}),
		grains.OnRead(grains.Read[struct{}, int64]("Account", "Balance"), func(a *account, _ *grains.View, _ struct{}) (int64, error) {
			return a.Cents, nil
		}),
		grains.OnIndex(grains.NewIndex[account, account]("Account", "ByCity"), func(a *account) []account { return []account{*a} }),
	).Keeps(changes).TrackChanges()
}

// shopNotes returns a kind whose state has another type in the releases "upgraded" and "careless". The latter
// lacks the upgrade.
func shopNotes() *grains.Kind {
	type (
		plain struct{ Text string }
		lines struct{ Text []string }
	)
	write := grains.Write[string, struct{}]("Note", "Write")
	appendLine := grains.OnWrite(write, func(n *lines, _ *grains.Turn, text string) (struct{}, error) {
		n.Text = append(n.Text, text)
		return struct{}{}, nil
	})
	switch os.Getenv("SHOP_RELEASE") {
	case "upgraded":
		return grains.New("Note", appendLine, grains.Upgrade(1, func(old *plain, n *lines) error {
			n.Text = []string{old.Text}
			return nil
		}))
	case "careless":
		return grains.New("Note", appendLine)
	default:
		return grains.New("Note", grains.OnWrite(write, func(n *plain, _ *grains.Turn, text string) (struct{}, error) {
			n.Text = text
			return struct{}{}, nil
		}))
	}
}

// shopOrders returns a workflow that charges a card, and then waits for an approval. A card is declined while a
// file has its name.
func shopOrders() *grains.Kind {
	charge := workflow.NewStep[string, int]("Charge")
	approval := workflow.NewSignal[bool]("Order", "Approve")
	run := func(w *workflow.Run, card string) (bool, error) {
		if _, err := charge.Do(w, card); err != nil {
			return false, err
		}
		w.Report("charged")
		return approval.Wait(w, time.Hour)
	}
	attempt := func(_ *workflow.Attempt, card string) (int, error) {
		if _, err := os.Stat(card); err == nil {
			return 0, failure.Refusal("DECLINED").Refuse("the card has expired")
		}
		return 250, nil
	}
	return workflow.New[string, bool]("Order").Kind(run, workflow.OnSignal(approval), workflow.OnStep(charge, attempt))
}
