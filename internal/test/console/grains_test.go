//go:build long

package console

import (
	"context"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

type bill struct {
	Org, Status string
	Cents       int64
	Due         time.Time
	Disputed    bool
	Payer       struct{ Name, Town string }
	Lines       []item
	Labels      map[string]string
}

type billRow struct {
	Org      string
	Due      time.Time
	Status   string
	Cents    int64
	Disputed bool
}

type billEvent struct{ What, By string }

var (
	putBill    = grains.Write[bill, int]("Invoice", "Put")
	billEvents = grains.NewFeed[billEvent]("Invoice", "events")
)

// hugeCents is a number that a float64 cannot represent.
const hugeCents = 1<<53 + 1

func bills(more ...grains.Part[bill]) *grains.Kind {
	return grains.New("Invoice", append(more,
		grains.OnWrite(putBill, func(b *bill, t *grains.Turn, in bill) (int, error) {
			*b = in
			billEvents.Append(t, billEvent{in.Status, in.Payer.Name})
			return 0, nil
		}),
		grains.OnIndex(grains.NewIndex[bill, billRow]("Invoice", "byDue"), func(b *bill) []billRow {
			return []billRow{{b.Org, b.Due, b.Status, b.Cents, b.Disputed}}
		}),
		grains.OnIndex(grains.NewIndex[bill, string]("Invoice", "byTown"), func(b *bill) []string {
			return []string{b.Payer.Town}
		}),
	)...).Keeps(billEvents)
}

// acmeBill returns the invoice that is due i days after the start of 2030. Every tenth is unpaid.
func acmeBill(i int) bill {
	b := bill{Org: "acme", Status: "paid", Cents: 100 * int64(i+1), Due: time.Date(2030, 1, 1+i, 12, 0, 0, 0, time.UTC)}
	b.Payer.Name, b.Payer.Town = "Ann", "Oslo"
	b.Lines = []item{{"kettle", 1}, {"teapot", 2}}
	if i%10 == 0 {
		b.Status = "unpaid"
	}
	return b
}

// openBilling starts a node that has 120 invoices of acme, and one whose texts and amount are unusual.
func openBilling(t *testing.T, c quern.Config) *quern.Node {
	t.Helper()
	c.Shards, c.Kinds = 2, []*grains.Kind{bills()}
	n := openNodes(t, c)[0]
	for i := range 120 {
		_, err := putBill.Call(t.Context(), n, fmt.Sprintf("acme/%03d", i), acmeBill(i))
		must(t, err)
	}
	unusual := bill{Org: `"` + odd + `"`, Status: "unpaid", Cents: hugeCents, Disputed: true}
	unusual.Labels = map[string]string{"<b>a.b,@c</b>": "<b>label</b>"}
	_, err := putBill.Call(t.Context(), n, odd, unusual)
	must(t, err)
	return n
}

// set gives a value to the control of the search form that has a label or a name.
func (b *page) set(control, value string) {
	b.Helper()
	b.Run(`(control, value) => {
		const found = [...document.getElementById("query").elements].find((e) => (e.ariaLabel ?? e.name) === control);
		found.value = value;
		if (found.value !== value) throw new Error("no such option");
	}`, control, value)
}

// tick changes the checkbox of a column with the keyboard.
func (b *page) tick(column string) {
	b.Helper()
	b.Run(`(column) => [...document.querySelectorAll("#columns label")].find((e) => e.innerText === column).control.focus()`, column)
	b.Press(object{"type": "keyDown", "key": " ", "windowsVirtualKeyCode": 32, "text": " "})
	b.Press(object{"type": "keyUp", "key": " ", "windowsVirtualKeyCode": 32})
}

// search sends the form, and waits for the text below it.
func (b *page) search(outcome string) {
	b.Helper()
	b.Use("Search and count")
	b.Shows("#outcome", outcome)
}

const byDue = "byDue: Org, Due, Status, Cents, Disputed"

// TestSupportQuestion finds out which invoices of acme are unpaid, how many they are, and what happened to one.
func TestSupportQuestion(t *testing.T) {
	t.Parallel()
	b, dir := newPage(t), t.TempDir()
	n := openBilling(t, quern.Config{BackupDir: dir, BackupContinuous: true})
	poll.Within(t, patience, "a backup", func() bool { // the node may be writing its first one
		_, err := n.Backup(t.Context(), dir)
		return err == nil
	})
	disputed := acmeBill(10)
	disputed.Disputed, disputed.Payer.Name = true, "Bob"
	_, err := putBill.Call(t.Context(), n, "acme/010", disputed)
	must(t, err)

	b.Open("http://" + n.HTTPAddr() + "/console/#/keys")
	b.Shows("#found", "Invoice")
	b.Use("All keys of Invoice")
	b.Shows("#grains", `Key\s+Org\s+Status\s+Cents\s+Due\s+Disputed\s+Payer › Name\s+Past states\s+`+
		`acme/000\s+acme\s+unpaid\s+100\s+2030-01-01 12:00:00 UTC\s+no\s+Ann\s+History`)
	b.audit("grains by key")

	b.Use(byDue)
	b.Shows("#query", "Group by")
	b.set("Org", "acme")
	b.set("Status", "unpaid")
	b.set("sum", "Cents")
	b.search(`^12 matches\. Sum of Cents: 67,200\. 12 grains on this page\.$`)
	b.Run(`() => document.querySelector("#columns summary").focus()`)
	b.Press(browser.EnterKey)
	b.tick("Org")
	b.tick("Lines")
	const chosen = `Key\s+Due\s+Status\s+Cents\s+Disputed\s+Payer › Name\s+Lines\s+Past states\s+acme/000\s.*product: kettle`
	b.Shows("#grains", chosen)
	b.audit("grains by an index")

	shared := b.Run(`() => location.href`)
	b.NewTab()
	b.Open(shared)
	b.Shows("#grains", chosen)
	b.Shows("#outcome", `^12 matches`)
	b.set("Status", "")
	b.set("by", "Status")
	b.search(`^120 matches.*50 grains`)
	b.Shows("#groups", `Status\s+Matches\s+Sum of Cents\s+paid\s+108\s+658,800\s+unpaid\s+12\s+67,200`)
	b.audit("groups")
	b.Use("unpaid")
	b.Shows("#outcome", `^12 matches.*12 grains`)

	b.Use("acme/010")
	b.Shows("main", `Disputed\s+yes\s+Payer › Name\s+Bob.*Lines › 1\s+product: teapot, quantity: 2.*events\s+feed\s+2`)
	b.Use("events")
	b.Shows("#entries", `What\s+By\s+2\s.*unpaid\s+Bob\s+1\s.*unpaid\s+Ann`)
	b.Shows("section:focus", "^Entries of events")
	b.audit("invoice")
	b.Use("History")
	b.Shows("#history tbody", `^\S+ \S+ UTC\s+Put back\s+Disputed\s+no → yes\s+Payer › Name\s+Ann → Bob\s+JSON\s`)
	b.audit("history of an invoice")
}

// TestConditions tries each type of field, text that resembles JSON, large numbers, and pages.
func TestConditions(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	console := "http://" + openBilling(t, quern.Config{}).HTTPAddr() + "/console/"
	open := func(query string) {
		b.Helper()
		b.Open(console + "#/grains?kind=Invoice&" + query)
	}

	open("index=byDue&where=Status=paid") // the node's first page is short, because it has unpaid invoices
	for _, keys := range []string{`^acme/001\s.*acme/055\s[^/]*$`, `^acme/056\s.*acme/111\s[^/]*$`} {
		b.Shows("#grains tbody", keys)
		b.Shows("#outcome", `^50 grains`)
		b.Use("Next page")
	}
	b.Shows("#outcome", `^8 grains`)
	b.set("Status", "")
	b.set("Due", "2030-01-03")
	b.set("Due, condition 2", " 2030-01-05 12:00:01 UTC")
	b.set("backward", "true")
	b.search(`^3 matches\. 3 grains`)
	b.Shows("#grains tbody", `^acme/004\s`)
	b.set("Due", "")
	b.set("Due, condition 2", "")
	b.set("Disputed", "true")
	b.set("Org", `"`+odd+`"`)
	b.set("Cents", fmt.Sprint(hugeCents))
	b.set("sum", "Cents")
	b.set("by", "Cents")
	b.search(`^1 match\. Sum of Cents: 9,007,199,254,740,993\. 1 grain `)
	b.Shows("#grains tbody", `^`+oddText+`\s+"`+oddText+`"\s+–\s+unpaid\s+9007199254740993\s+yes`)
	b.Use("9007199254740993")
	b.Shows("main", `1 grain on this page\.\s+Choose the columns`)
	b.Run(`() => document.querySelector("#columns summary").click()`)
	b.tick("Cents (index)") // the address now names all columns
	b.Shows("#grains", `Labels › <b>a.b,@c</b>\s+Cents \(index\).*<b>label</b>\s+9007199254740993`)
	b.audit("unusual grain")

	b.Use("byTown")
	b.Shows("#query", "^byTown")
	b.set("Comparison of byTown", "empty")
	b.search(`^1 match\. 1 grain `)
	b.set("Comparison of byTown", "^=")
	b.set("byTown", "Os")
	b.search(`^120 matches`)
	b.set("byTown", `"Oslo"`) // the quotes are a part of the text
	b.search(`^0 matches\. No grains found\.$`)
	b.Use("Key")
	b.Shows("#query", "Key starts with")
	b.Fill("[name=prefix]", "acme/11")
	b.Press(browser.EnterKey)
	b.Shows("#outcome", `^10 grains`)
	b.Open(console + "#/index?index=Invoice/byTown&from=O&to=P")
	b.Shows("#outcome", `^50 grains`)

	b.Open(console + "#/kinds")
	b.Shows("#indexes", `Invoice\s+byTown\s+page\s+\d`)

	b.Refusals = true
	open("index=byDue&where=Town=Oslo")
	b.Shows("#outcome .bad", `no field "Town"`)
	open("index=byDue&where=unpaid")
	b.Shows("#outcome .bad", `no field "unpaid"`)
	open("index=byDue&count=true&where=Cents>=<b>")
	b.Shows("#outcome", `^The search has failed: invalid condition on Cents: [^\n]*<b> is not a valid int$`)
	b.audit("invalid condition")
}

// TestSlowQueries cancels a count, and lets an answer arrive late.
func TestSlowQueries(t *testing.T) {
	t.Parallel()
	var (
		stalls  atomic.Bool
		stalled atomic.Int64
	)
	intercept := func(ctx context.Context, call grains.Call, next func(context.Context) error) error {
		if call.Index != "" && stalls.Load() {
			stalled.Add(1)
			defer stalled.Add(-1)
			<-ctx.Done()
		}
		return next(ctx)
	}
	b := newPage(t)
	n := openBilling(t, quern.Config{Interceptors: []grains.Interceptor{intercept}})
	b.Open("http://" + n.HTTPAddr() + "/console/#/grains?kind=Invoice&index=byDue")
	b.Shows("#outcome", `^50 grains`)

	stalls.Store(true)
	for _, stop := range []string{"Keys", "Cancel"} {
		b.search(`^Counting … Searching …$`)
		poll.Within(t, patience, "the node runs both queries", func() bool { return stalled.Load() == 2 })
		b.auditAccessibility("slow count")
		b.Use(stop)
		poll.Within(t, patience, "the node stops both queries", func() bool { return stalled.Load() == 0 })
		if stop == "Keys" {
			stalls.Store(false)
			b.Run(`() => history.back()`)
			b.Shows("#outcome", `^121 matches\. 50 grains`)
			stalls.Store(true)
		}
	}
	b.Shows("#outcome", `^The count was canceled\. The search was canceled`)
	stalls.Store(false)

	// The answers to the next search have arrived when it is replaced, but the page gets them only afterwards.
	b.Run(`() => {
		const send = fetch, late = new Promise((resolve) => (window.deliver = resolve));
		window.delayed = 0;
		window.fetch = async (url, options) => {
			if (!options.body?.includes("unpaid")) return send(url, options);
			const text = await (await send(url, options)).text();
			delayed++;
			await late;
			return { ok: true, text: async () => text };
		};
	}`)
	b.set("Status", "unpaid")
	b.search(`^Counting`)
	poll.Within(t, patience, "both answers arrive", func() bool { return b.Run(`() => delayed`) == "2" })
	b.set("Status", "paid")
	b.search(`^108 matches\. 50 grains`)
	b.Run(`() => deliver()`)
	b.Drawn()
	const paid = "108 matches. 50 grains on this page."
	if got := b.Run(`() => document.getElementById("outcome").innerText`); got != paid {
		t.Errorf("after a late answer, the page says %q, want %q", got, paid)
	}
}

// TestIndexNotReady searches by a new index that cannot be built.
func TestIndexNotReady(t *testing.T) {
	t.Parallel()
	b, dir := newPage(t), t.TempDir()
	b.Refusals = true
	must(t, openBilling(t, quern.Config{DataDir: dir}).Close(t.Context()))
	byFirstLine := grains.OnIndex(grains.NewIndex[bill, string]("Invoice", "byFirstLine"), func(b *bill) []string {
		return []string{b.Lines[0].Product} // one invoice has no lines
	})
	n := openNodes(t, quern.Config{Shards: 2, DataDir: dir, Kinds: []*grains.Kind{bills(byFirstLine)}})[0]
	b.Open("http://" + n.HTTPAddr() + "/console/#/grains?kind=Invoice&index=byFirstLine")
	b.Shows("#outcome .bad", `^The index is not ready: the index byFirstLine of Invoice`)
	b.audit("index that is not ready")
}

// TestListRights checks that a list has only what its user may read, and that it is gone when the user signs out.
func TestListRights(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	b.Refusals = true
	access := filepath.Join(t.TempDir(), "access.yaml")
	must(t, os.WriteFile(access, fmt.Appendf(nil, `enforce: true
users:
  support: {secrets: ["sha256:%x"], rights: ["read Invoice *"]}
  acme: {secrets: ["sha256:%x"], rights: ["read Invoice acme/*"]}
`, sha256.Sum256([]byte("of-support")), sha256.Sum256([]byte("of-acme"))), 0o600))
	b.Open("http://" + openBilling(t, quern.Config{Access: access}).HTTPAddr())
	b.Shows("h1", "Sign in to see this")
	b.signIn("of-support")
	b.Shows("#lists", "Invoice")
	b.audit("start of support")
	b.Use("Invoice")
	b.Shows("main", byDue)
	b.Use(byDue)
	b.Shows("#query", "Group by")
	b.search(`^121 matches\. 50 grains`)

	b.Use("Sign out")
	b.Shows("h1", "Sign in to see this page")
	b.signIn("of-acme")
	b.Shows("main", `You need the right “read Invoice \*”\. An index covers all keys[^\n]*\s*$`)
	b.Use("Key")
	b.Shows("#outcome", `enter their beginning`)
	b.audit("list without the right")
	b.Fill("[name=prefix]", "acme/")
	b.Press(browser.EnterKey)
	b.Shows("#grains tbody", `^acme/000\s+acme\s+unpaid`)
}

// TestQuietCards checks that an idle node has no empty cards or needless links, and that the charts have values without a cursor.
func TestQuietCards(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	n := openNodes(t, quern.Config{Shards: 2})[0]
	b.Open("http://" + n.HTTPAddr())
	b.Shows("main", `1 node serves 2 of 2 shards\.\s*No recent calls[^\n]*\s+Try[^\n]*$`)
	b.Shows("header", `^Quern\s+Overview\s+Keys\s+Nodes$`)
	b.audit("idle node")
	b.Use("Nodes")
	b.Shows("#nodes", "ready")
	if cards := b.Run(`() => document.querySelectorAll("section:not([hidden])").length`); cards != "2" {
		t.Errorf("the page Nodes has %s cards, want 2", cards)
	}
	b.Use("Overview")
	traffic(t, n)
	b.Shows(".charts", `Operations\s+[1-9]\S* per second\s+Failed calls\s+\d.*Latency\s+\d.* p99`)
	b.Shows("#kinds tbody", `^counter built in\s+\d.*lock built in`)
}
