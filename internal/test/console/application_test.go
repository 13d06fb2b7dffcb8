//go:build long

package console

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/workflow"
)

// internals matches the names and values that only the engine needs, and a login that does not exist.
const internals = `workflow_|\bhash\b|%2F|\d{13}|\$undo|\bWork\b|Sign in`

// lacks checks that the text of the page has no match of a pattern.
func (b *page) lacks(pattern string) {
	b.Helper()
	text := b.Run(`() => document.body.innerText`)
	if found := regexp.MustCompile(pattern).FindString(text); found != "" {
		b.Errorf("the page shows %q:\n%s", found, text)
	}
}

// TestApplication leads from the overview to the runs of a workflow, and to the timeline of one.
func TestApplication(t *testing.T) {
	if *pictures == "" { // other tests would distort the latencies in the pictures
		t.Parallel()
	}
	b := newPage(t)
	n := openNodes(t, quern.Config{Shards: 8, Kinds: deliveryKinds()})[0]
	visitors(t, n)
	var pause time.Duration
	if *pictures != "" {
		pause = 5 * time.Second // fills the charts
	}
	placeOrders(t, n, pause)
	addPayouts(t, n, "berlin", 14)
	console := "http://" + n.HTTPAddr() + "/console/"
	b.Open(console)
	b.Shows("#workflows", `Delivery\s+30 runs\s+4 running\s+23 succeeded\s+3 failed\s+Refund\s+4 runs\s+4 succeeded`)
	b.Shows("#queues tbody", `^Payouts\s[\d\smins]+\s12\s+2\s+0\s`)
	b.Shows("#kinds tbody", `^Courier\s[^\n]*\d.*\s1\s[^A-Z]*Customer.*Delivery workflow.*Payouts queue`)
	b.lacks(internals)
	b.picture("console", browser.Screen{Width: laptop.Width, Height: 694, Scheme: "light"})
	b.picture("console-phone", browser.Phone)
	b.audit("application")
	b.Use("Kinds")
	b.Shows("#methods", `Cook step`)
	b.Shows("#methods", `Receipts\s+Perform a job`)
	b.lacks(internals)

	b.Use("Workflows")
	b.Shows("#runs", `Run\s+Workflow\s+Phase\s+Started\s+Duration\s+Result or progress`)
	b.audit("workflows")
	b.Open(console + "#/grains?kind=Delivery") // as in a bookmark
	b.Shows(".tabs", `^All 30\s+Running 4\s+Succeeded 23\s+Failed 3$`)
	b.Shows("#runs tbody", `order-1028\s+Succeeded\s+[-\d]{10} [:\d]{8} UTC\s+\d[^\n]*\s+ramen delivered to Gus`)
	b.lacks(internals)
	b.picture("console-runs", browser.Screen{Width: laptop.Width, Height: 586, Scheme: "light"})
	b.audit("runs")
	const keys = `() => [...document.querySelectorAll("#runs a")].map((a) => a.innerText).join("|")`
	firstPage := b.Run(keys)
	b.Use("Next page")
	b.Shows("#runs tbody", `^([^-]*-\d{4}\s[^-]*-\d\d-\d\d){5}[^-]*$`)
	b.lacks(firstPage)
	b.Use("Failed 3")
	b.Shows("#runs tbody", `^(order-\d+\s+Failed\s[^_]*_DECLINED: the card has expired\s*){3}$`)
	b.Fill("[name=prefix]", "order-101")
	b.Press(browser.EnterKey)
	b.Shows("#runs tbody", `^order-1010\s.*order-1013\s+Running\s.*on its way`)

	b.Use("order-1010")
	b.Shows("#timeline tbody", `Answered\s+signal · berlin/c7 › #0\s.*Timed out.*Ride.*Receipts\s+job berlin`)
	b.Shows("#values", `Request\s+Customer\s+Kai.*Result\s+curry delivered to Kai`)
	b.lacks(internals)
	if got := b.Run(`() => {
		const [charge, cook, answered, , ride] = [...document.querySelectorAll(".track span")].map((bar) => bar.getBoundingClientRect());
		return charge.left < cook.left && answered.left < cook.right && cook.right <= ride.left + 4;
	}`); got != "true" {
		t.Error("the bars are not where the operations ran")
	}
	b.picture("console-timeline", browser.Screen{Width: laptop.Width, Height: 775, Scheme: "light"})
	b.Use("Stored data")
	b.Shows("#collections", "records")

	b.openKey("Delivery", "order-1013")
	b.Shows("#timeline", `Sleeping\s+until`)
	b.lacks(internals)
	b.Use("Cancel")
	b.Fill("dialog input", odd)
	b.Use("Cancel the run")
	b.Shows("main", `Stopped.*Why it has ended\s+RUN_CANCELED: `+oddText)
}

// TestQueuePages finds a dead job, and repairs the queue.
func TestQueuePages(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	n := openNodes(t, quern.Config{Shards: 4, Kinds: deliveryKinds()})[0]
	refuse := func(key string, jobs int, why string) {
		outcome := workflow.Outcome[string]{Token: addPayouts(t, n, key, jobs)[0].Token, Fault: &workflow.Fault{Refusal: "REJECTED", Message: why}}
		_, err := payouts.Finish.Call(t.Context(), n, key, outcome)
		must(t, err)
	}
	refuse("berlin", 5, "Payouts/Work: the account is closed") // with the prefix of a function's error
	refuse(odd, 28, odd)
	confirm := func(action, job, result string) {
		b.Helper()
		b.Use(action + job)
		b.Use(action)
		b.Shows("main", result)
	}

	b.Open("http://" + n.HTTPAddr() + "/console/#/queues")
	b.Shows("main", `berlin\s+Has dead jobs\s[\d\smins]+\s3\s+1\s+1\s.*Receipts\s+No queues found`)
	b.audit("queues")
	b.Use("berlin")
	b.Shows("#dead", `Job\s+Request\s+Error\s+Actions\s+payout-100\s+Customer: Ann.*REJECTED: the account is closed`) // no job has a group
	b.Shows("#settings", `External workers\s+Limit\s+2 at a time\s+Attempts\s+At most 5`)
	b.lacks(internals)
	b.picture("console-queue", browser.Screen{Width: laptop.Width, Height: 735, Scheme: "dark"})
	confirm("Retry", " payout-100", `Waiting\s+4\s+Running\s+1\s+Dead\s+0`)
	confirm("Drop", " payout-104", `Waiting\s+3\s+Running\s+1\s+Dead\s+0`)
	confirm("Interrupt", " payout-101", `Waiting\s+4\s+Running\s+0\s+Dead\s+0`)
	confirm("Pause", "", `berlin\s+Paused`)
	confirm("Resume", "", `berlin\s+Waiting`)

	b.openKey("Payouts", odd)
	b.Shows("#dead", oddText)
	b.audit("queue")
	b.Use("Next page")
	b.Shows("#pending tbody", `^payout-126\s[^-]*-127\s[^-]*$`)
	b.openKey("Payouts", "nowhere")
	b.Shows("#jobs", "No jobs")
	b.Shows("select", "Take")
	b.openKey("Receipts", "nowhere")
	b.Shows("#settings", "A function")
	b.lacks("Take|Extend|Finish")
}

// TestRunRights checks that a user who may read some runs finds them, and is offered no change.
func TestRunRights(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	b.Refusals = true
	access := filepath.Join(t.TempDir(), "access.yaml")
	must(t, os.WriteFile(access, fmt.Appendf(nil, `enforce: true
users:
  support: {secrets: ["sha256:%x"], rights: ["read Delivery order-101*"]}
`, sha256.Sum256([]byte("of-support"))), 0o600))
	n := openNodes(t, quern.Config{Shards: 4, Kinds: deliveryKinds(), Access: access})[0]
	placeOrders(t, n, 0)
	b.Open("http://" + n.HTTPAddr() + "/console/#/workflows?kind=Delivery")
	b.signIn("of-support")
	b.Shows("nav", `^Overview\s+Workflows\s+Keys\s+Messages$`)
	b.Shows("main", `You need the right “read Delivery \*”`)
	b.Fill("[name=prefix]", "order-101")
	b.Press(browser.EnterKey)
	b.Shows("#runs", "order-1013")
	b.Use("order-1013")
	b.Shows("#timeline", "Charge")
	b.lacks("Abort")
	b.Run(`() => history.back()`)
	b.Shows("#runs", "order-1013")
	b.Use("Sign out")
	b.Shows("h1", "Sign in to see this page")
	b.lacks("order-1013")
}
