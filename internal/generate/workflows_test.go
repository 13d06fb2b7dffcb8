package generate

import (
	"strings"
	"testing"
)

// order is a valid package. The tests append their lines from line 9 on.
const order = `package bank
import ("context"; "github.com/quern-io/quern/grains"; "github.com/quern-io/quern/workflow")
//quern:workflow
type Order struct {
	Approve workflow.Signal[bool]
}
func (Order) Run(*workflow.Run, int) error
func (Order) Charge(*workflow.Attempt, int) error
`

func TestMistakesInWorkflowsAndQueues(t *testing.T) {
	const (
		step  = "\nfunc (Order) Ship(*workflow.Attempt)"
		queue = "//quern:queue\ntype Mail struct{}\n"
		other = "func (Other) Run(*workflow.Run)\n//quern:workflow\ntype Other "
	)
	t.Chdir(t.TempDir())
	for added, remedy := range map[string]string{
		"//quern:retries tries=3" + step:                "bank.go:9: tries=3 is invalid",
		"//quern:retries timeout=10" + step:             "timeout=30s",
		"//quern:retries attempts=0" + step:             "attempts=0 is invalid",
		"//quern:retries first=1s first=2s" + step:      "repeated",
		"//quern:with Interruptible" + step:             "is not a single call",
		"//quern:with UpgradeReply(absent)" + step:      "does not declare absent",
		"//quern:name Charge" + step:                    "both have the name Charge",
		"func (Order) Ship(workflow.Attempt)":           "write *workflow.Attempt",
		"func (Order) Ship(*grains.TaskTurn)":           "let it take a *workflow.Attempt",
		"var _ = OrderSteps.Charge.Interruptible()":     "put //quern:with Interruptible",
		"var _ = OrderMethods.UpgradeRequest(old)":      "returns a copy",
		"func OrderFrom()":                              "also generated",
		"//quern:workflow\ntype Other struct{}":         "add a method Run",
		other + "struct{ Cents int }":                   "cannot have the field Cents",
		other + "struct{ Order }":                       "cannot have the field Order",
		other + "struct{ ok workflow.Signal[int] }":     "an exported name",
		other + "struct{ Cancel workflow.Signal[int] }": "each workflow has a method Cancel",
		"//quern:kind\n" + queue:                        "does not apply",
		queue:                                           "type Mail func(REQUEST) REPLY",
		"//quern:queue\ntype Mail func(a, b int)":       "one parameter",

		queue + "func (Mail) A(*workflow.Attempt)\nfunc (Mail) B(*workflow.Attempt)": "a queue of its own",
		strings.Replace(other, "(*", "(f func(), _ *", 1) + "struct{}":               "give the dependency f to a step",
	} {
		save(t, "bank.go", order+added)
		wantError(t, Write(t.Output()), remedy)
	}
	save(t, "bank.go", order+"// Quern: queue limits do not apply.\nfunc (Order) Ship(context.Context) error")
	wantGenerated(t, "", "Ship is not bound")
}

func TestARenameInAWorkflowIsNoticed(t *testing.T) {
	t.Chdir(t.TempDir())
	generateFrom(t, order)
	for old, remedy := range map[string]string{"Order": "the kind Order is gone", "Charge": `w.Removed("Charge")`, "Approve": "//quern:name Approve"} {
		save(t, "bank.go", strings.ReplaceAll(order, old, "Other"))
		wantError(t, Write(t.Output()), remedy)
	}
	for _, mark := range []string{"//quern:with StoredAs(\"Charge\")", "//quern:name Charge", "//quern:name Charge\n//quern:retries attempts=1"} {
		save(t, "bank.go", strings.Replace(order, "func (Order) Charge", mark+"\nfunc (Order) Bill", 1))
		wantError(t, Stale("."), "out of date")
		wantGenerated(t, `("Charge")`, "")
	}
}
