//go:build long

package console

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

// TestOneIntentionIsOneWrite repeats clicks, and loses replies.
func TestOneIntentionIsOneWrite(t *testing.T) {
	t.Parallel()
	onOneAndThree(t, quern.Config{Shards: 4, Kinds: []*grains.Kind{accounts()}}, func(t *testing.T, n *quern.Node) {
		t.Helper()
		net, b := networkTo(t, n), newPage(t)
		b.Refusals = true
		b.Open(net.URL + "/console/#/key?kind=Account&key=ann")
		enter := func(cents string) {
			b.choose("method", "Deposit")
			b.Fill("[name=request]", cents)
		}

		enter("{1")
		b.Use("Call")
		b.Shows(".said", "^The request is not valid JSON")

		hold, release := holdReplies(t)
		net.disturb("/Deposit", hold)
		enter("1")
		b.Click("Call", 1)
		b.Shows(".said", "^Deposit is running")
		b.Use("Call")
		release()
		b.Shows(".said", `^Deposit returned 1\s`)
		b.Use("Call")
		b.Shows(".said", `^Deposit returned 1\s+This was already done`)
		b.Click("Do it again", 1)
		b.Shows(".said", `^Deposit returned 2\s`)
		b.Click("Do it again", 2)

		net.disturb("/Deposit", loseReply)
		enter("10")
		b.Use("Call")
		b.Shows(".said", "^Deposit may have been applied")
		b.auditAccessibility("unknown outcome")
		net.disturb("/Deposit", func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
			http.Error(w, "not now", http.StatusForbidden)
		})
		b.Use("Call")
		b.Shows(".said", "^Deposit may have been applied.*not now")
		net.disturb("", nil)
		b.Use("Try again")
		b.Shows(".said", `^Deposit returned 12\s`)

		net.disturb("/Deposit", loseReply)
		enter("100")
		b.Use("Call")
		b.Shows(".said", "^Deposit may have been applied")
		net.disturb("", nil)
		b.Call("Page.reload", nil)
		b.Shows(".said", `^Deposit may have been applied.*Request: 100\s`)
		enter("100")
		b.Use("Call")
		b.Shows(".said", `^Deposit returned 112\s`)
		if cents, err := deposit.Call(t.Context(), n, "ann", 0); cents != 112 || err != nil {
			t.Errorf("the account has %d cents, %v", cents, err)
		}

		b.openKey("counter", "hits")
		b.Shows("#absent", "counter that is 0")
		net.disturb("/Add", loseReply)
		b.Fill("[name=delta]", "5")
		b.Click("Add", 1)
		b.Click("Add", 2)
		b.Shows(".said", "^Adding 5 may have been applied")
		net.disturb("", nil)
		b.Use("Add")
		b.Shows(".said", "^Added 5")
		if value, err := n.Counter("hits").Get(t.Context()); value != 5 || err != nil {
			t.Errorf("the counter is %d, %v", value, err)
		}

		b.openKey("map", "motto")
		b.Fill("textarea", "once")
		b.Use("Save")
		b.Use("Save")
		b.Shows("main", `^Saved.*Version \d`)
		b.Use("Save")
		b.Shows(".said", `^Saved\.\s+This was already done`)

		// After a reload, the same text must repeat the first request, although the entry has another version.
		net.disturb("/CompareAndSwap", loseReply)
		b.Fill("textarea", "twice")
		b.Use("Save")
		b.Shows(".said", "^Saving the entry may have been applied")
		net.disturb("", nil)
		b.Call("Page.reload", nil)
		b.Shows("main", `It is safe to try again.*Version \d`)
		b.Use("Save")
		b.Shows(".said", `^Saved\.`)
	})
}

func TestDestructiveMethodAsks(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	n := openNodes(t, quern.Config{Shards: 2, Kinds: billing()})[0]
	_, err := dunning.Start.Call(t.Context(), n, "inv-1", invoice{"ann", 4900})
	must(t, err)
	b.Open("http://" + n.HTTPAddr() + "/console/#/key?kind=Dunning&key=inv-1")
	b.choose("method", "Erase")
	b.Use("Call")
	b.Shows("dialog", `^Call Erase\?`)
	b.Click("Call Erase", 2) // the dialog has appeared under a double click
	b.Shows("dialog", `^Call Erase\?`)
	b.lacks("Erase is running|Erase returned")
	b.Use("Call Erase")
	b.Shows("main", "This key has no run")
}

// TestStarterPage votes on the page that "quern new" writes.
func TestStarterPage(t *testing.T) {
	t.Parallel()
	vote, results := grains.Write[string, int]("Poll", "Vote"), grains.Read[struct{}, map[string]int]("Poll", "Results")
	type votes struct{ By map[string]int }
	n := openNodes(t, quern.Config{Shards: 2, Kinds: []*grains.Kind{grains.New("Poll",
		grains.OnRead(results, func(v *votes, _ *grains.View, _ struct{}) (map[string]int, error) { return v.By, nil }),
		grains.OnWrite(vote, func(v *votes, _ *grains.Turn, answer string) (int, error) {
			if v.By == nil {
				v.By = make(map[string]int)
			}
			v.By[answer]++
			return v.By[answer], nil
		}))}})[0]
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", n.Web(vote.Allow(grains.Anyone), results.Allow(grains.Anyone))))
	mux.Handle("/", http.FileServer(http.Dir("../../command/starter/page")))
	net, b := newNetwork(t, mux), newPage(t)
	b.Refusals = true
	b.Open(net.URL)
	b.Shows("#total", "Nobody has voted")

	hold, release := holdReplies(t)
	net.disturb("/Vote", hold)
	b.Fill("input", "soup")
	b.Click("Vote", 1)
	b.Shows("#outcome", "Voting")
	b.Press(browser.EnterKey)
	release()
	b.Shows("#outcome", "Thank you")
	b.Click("Vote", 2)

	net.disturb("/Vote", loseReply)
	b.Fill("input", "soup ")
	b.Use("Vote")
	b.Shows("#outcome", "may have been counted")
	b.Fill("input", "salad")
	b.Shows("form button", "^Vote$")
	net.disturb("", nil)
	b.Call("Page.reload", nil)
	b.Shows("#outcome", "may have been counted")
	b.Use("Try again")
	b.Shows("#outcome", "Thank you")
	b.Fill("input", odd+strings.Repeat("m", 30))
	b.Use("Vote")
	b.Shows("ul", `^soup\s+2\s+`+oddText+`m+\s+1$`)
	b.Run(`() => document.querySelector("li button").click()`)
	b.Press(browser.EnterKey)
	b.Shows("ul", `^soup\s+3\s`)
	b.auditAccessibility("poll")
}

// TestLoginPage types into the login example's page while its note changes.
func TestLoginPage(t *testing.T) {
	t.Parallel()
	save, read := grains.Write[string, struct{}]("Note", "Save"), grains.Read[struct{}, string]("Note", "Read")
	n := openNodes(t, quern.Config{Shards: 2, Kinds: []*grains.Kind{grains.New("Note",
		grains.OnRead(read, func(note *string, _ *grains.View, _ struct{}) (string, error) { return *note, nil }),
		grains.OnWrite(save, func(note *string, _ *grains.Turn, text string) (struct{}, error) {
			*note = text
			return struct{}{}, nil
		}))}})[0]
	mux := http.NewServeMux()
	mux.Handle("/api/", http.StripPrefix("/api", n.Web(save.Allow(grains.Anyone), read.Allow(grains.Anyone))))
	mux.HandleFunc("/me", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `"ann"`) })
	mux.Handle("/", http.FileServer(http.Dir("../../../examples/login/page")))
	net, b := newNetwork(t, mux), newPage(t)
	b.Open(net.URL)
	typed := func() string { return b.Run(`() => document.querySelector("input")?.value`) }
	saveElsewhere := func(text string) {
		t.Helper()
		_, err := save.Call(t.Context(), n, "ann", text)
		must(t, err)
		poll.Within(t, patience, "the page shows "+text, func() bool { return typed() == text })
	}
	saveElsewhere("milk")

	hold, release := holdReplies(t)
	net.disturb("/Save", hold)
	b.Fill("input", "milk, eggs")
	b.Use("Save")
	b.Shows("p", "Saving")
	b.Fill("input", "milk, eggs, tea")
	release()
	poll.Within(t, patience, "the page has got the saved text", func() bool {
		return b.Run(`() => document.querySelector("input").defaultValue`) == "milk, eggs"
	})
	if got := typed(); got != "milk, eggs, tea" {
		t.Errorf("the field has %q", got)
	}
	b.lacks("Saved")
	b.Use("Save")
	b.Shows("p", "Saved")
	b.Fill("input", "milk")
	b.lacks("Saved")
	b.Use("Save")
	b.Shows("p", "Saved")
	saveElsewhere("bread")
}
