//go:build long

package console

import (
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

func cutConnection(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

// TestPagesShowTheTruth lets data appear, replies arrive late, and the network fail.
func TestPagesShowTheTruth(t *testing.T) {
	t.Parallel()
	onOneAndThree(t, quern.Config{Shards: 4, Kinds: []*grains.Kind{accounts()}}, func(t *testing.T, n *quern.Node) {
		t.Helper()
		net, b := networkTo(t, n), newPage(t)
		b.Refusals = true
		net.disturb("KeyService/List", cutConnection)
		b.Open(net.URL + "/console/#/keys")
		b.Shows("main", "The node has not responded")
		b.lacks("No keys")
		net.disturb("", nil)
		b.Use("Keys")
		b.Shows("main", "No keys found")
		_, err := deposit.Call(t.Context(), n, "anna", 7)
		must(t, err)
		b.Shows("#found", "anna")

		b.openKey("Account", "ann")
		b.Shows("#absent", "Nothing is stored")
		b.lacks("Cents")
		b.auditAccessibility("absent grain")
		hold, release := holdReplies(t)
		net.disturb("/Deposit", hold)
		b.choose("method", "Deposit")
		b.Fill("[name=request]", "11")
		b.Use("Call")
		b.Shows(".said", "is running")
		b.openKey("Account", "anna")
		b.lacks("is running")
		release()
		b.awaitsNoWrite()
		b.Shows("main", `Cents\s+7`)
		b.lacks("returned|Nothing is stored")
		b.Run(`() => history.back()`)
		b.Shows("main", `^Deposit returned 11.*Cents\s+11`)
		b.openKey("Account", "anna")

		b.choose("method", "Pay")
		b.Fill("[name=request]", "123")
		net.disturb("/", cutConnection)
		b.Shows("#away", "This page is out of date")
		b.Shows("main", `Cents\s+7`)
		b.auditAccessibility("outage")
		_, err = deposit.Call(t.Context(), n, "anna", 1)
		must(t, err)
		net.disturb("", nil)
		b.Shows("main", `Cents\s+8`)
		b.Shows("#away", "^$")
		if got := b.Run(`() => [...new FormData(document.querySelector("main form")).values()]`); got != "[Pay 123]" {
			t.Errorf("after the outage, the form has %s", got)
		}

		b.openKey("counter", "hits")
		b.Fill("[name=value]", "1")
		b.Use("Set")
		b.Shows("dialog", "Replace the value")
		b.Run(`() => history.back()`)
		b.Shows("dialog", "^$")
	})
}

// awaitsNoWrite waits until the page knows the outcome of all its writes.
func (b *page) awaitsNoWrite() {
	b.Helper()
	poll.Within(b.T, patience, "the page has all replies", func() bool { return b.Run(`() => sessionStorage.getItem("quern-actions")`) == "[]" })
}

// TestSigningIn follows a shared link, first with wrong tokens, and then as a reader whose right is revoked.
func TestSigningIn(t *testing.T) {
	t.Parallel()
	access := filepath.Join(t.TempDir(), "access.yaml")
	grant := func(rights string) {
		const users = "enforce: true\nusers:\n  support: {secrets: [\"sha256:%x\"], rights: [%s]}\n"
		must(t, os.WriteFile(access+".new", fmt.Appendf(nil, users, sha256.Sum256([]byte("of-support")), rights), 0o600))
		must(t, os.Rename(access+".new", access))
	}
	grant(`"read Account acme/*", "write Account acme/own", "read map motto"`)
	n := openNodes(t, quern.Config{Shards: 2, Kinds: []*grains.Kind{accounts()}, Access: access})[0]
	for _, key := range []string{"acme/1", "acme/own", "beta/1"} {
		_, err := pay.Call(t.Context(), n, key, 5)
		must(t, err)
	}
	_, err := n.Map("motto").Put(t.Context(), []byte(odd), handles.PutOptions{})
	must(t, err)
	net, b := networkTo(t, n), newPage(t)
	b.Refusals = true

	b.Open(net.URL + "/console/#/key?kind=Account&key=acme/1")
	b.Shows("h1", "Sign in to see this page")
	for _, wrong := range []string{"of-nobody", "of-supp…"} {
		b.signIn(wrong)
		b.Shows("dialog", "That token is wrong")
		b.Use("Cancel")
		b.Shows("dialog", "^$")
		b.lacks("Sign out")
	}
	net.disturb("KindService/List", func(w http.ResponseWriter, r *http.Request, server http.Handler) {
		if r.Header.Get("Authorization") == "" { // the page's own polls
			server.ServeHTTP(w, r)
			return
		}
		_, _ = io.WriteString(w, `{"kinds": []}`)
	})
	if b.Run(`async () => { const api = await import("./api.js"); return api.signIn("of-support").finally(api.signOut); }`) != "true" {
		t.Error("a node without an access file has made a token wrong")
	}
	net.disturb("", nil)
	b.signIn(" of-support ")
	b.Shows("#user", `Signed in as\s+support`)
	b.Shows("#messages", "refused")
	b.lacks("Retry|Drop|Call a method|History")
	b.audit("reader")
	b.openKey("map", "motto")
	b.Shows("pre", oddText)
	b.lacks("Save|Delete")
	b.Use("Keys")
	b.Shows("main", `3 keys on this page\. Your rights cover only some.*motto.*acme/1\s+acme/own`)
	b.Open(net.URL + "/console/#/messages")
	b.Shows("#stuck", "acme/own")
	b.lacks("beta/1|You need the right")
	b.Open(net.URL + "/console/#/messages?kind=Account&prefix=acme/1")
	b.Shows("#stuck", "CLOSED")
	b.lacks("Retry|Drop|Select")
	b.Open(net.URL + "/console/#/workflows")
	b.Shows("main", "You may not read any workflow")

	b.openKey("Account", "acme/own")
	hold, release := holdReplies(t)
	net.disturb("/Deposit", hold)
	b.choose("method", "Deposit")
	b.Use("Call")
	b.Shows(".said", "is running")
	b.Fill("#search input", "acme")
	b.Use("Sign out")
	release()
	b.Shows("h1", "Sign in to see this page")
	if text := b.Run(`() => document.querySelector("#search input").value`); text != "" {
		t.Errorf("the search box still has %q", text)
	}
	b.signIn("of-support")
	b.Shows("main", "Cents")
	b.lacks("Deposit (is running|returned)")

	b.Open(net.URL + "/console/#/grains?kind=Account&prefix=acme/")
	b.Shows("#grains", "acme/1")
	grant(`"read map motto"`)
	b.Shows("#outcome", `You need the right “read Account acme/\*”`)
	b.lacks("acme/1")

	grant("")
	b.Shows("h1", "Access denied")
	grant(`"read *"`)
	b.Shows("#grains", "acme/1")
}

// TestStoppingNodes drains a node that may be stopped, and then one that holds the majority.
func TestStoppingNodes(t *testing.T) {
	t.Parallel()
	member := quern.Config{Consul: testservice.Consul(t, consulproc.Options{}).Addr(), Cluster: "shop", Shards: 8}
	nodes := openNodes(t, member, member, member)
	b := newPage(t)
	b.Open(networkTo(t, nodes[0]).URL + "/console/#/nodes")
	b.Shows("#nodes", `(ready\s+voter\s+[23]\s+Do not stop\s+It has shards, so drain it first.*){3}`)
	order := func(name, button string) {
		b.Helper()
		b.Use(name)
		b.Use(button)
	}
	order("Cordon n2", "Cordon")
	b.Shows("#nodes", `n2\s+cordoned`)
	b.Use("Overview")
	b.Shows(".heading", "1 node cordoned")
	b.Use("Nodes")
	b.Shows("#nodes", `n2\s+cordoned`)
	order("Drain n2", "Drain")
	b.Shows("#nodes", `n2\s+drained\s+voter\s+0\s+Can be stopped`)
	b.Use("Overview")
	b.Shows("main", `2 nodes serve 8 of 8 shards\. 1 node is drained`)
	b.lacks("All is well")

	must(t, nodes[1].Close(t.Context()))
	b.Use("Nodes")
	b.Shows("#nodes", `n2\s+unreachable`)
	order("Drain n3", "Drain")
	b.Shows("#nodes", `n3\s+drained\s+voter\s+0\s+Do not stop\s+The cluster would stop, because the store needs 2 of its 3 voters, and n2 is down`)
	b.audit("node that holds the majority")
	order("End the drain of n3", "End the drain")
	b.Shows("#nodes", `n3\s+ready`)
}

// TestFindingEntries searches a large table by key, and adds up a float field.
func TestFindingEntries(t *testing.T) {
	t.Parallel()
	type shelf struct{ Rating float64 }
	books, fill := grains.NewTable[string, int]("Shelf", "books"), grains.Write[float64, int]("Shelf", "Fill")
	n := openNodes(t, quern.Config{Shards: 2, Kinds: []*grains.Kind{grains.New("Shelf",
		grains.OnWrite(fill, func(s *shelf, t *grains.Turn, rating float64) (int, error) {
			s.Rating = rating
			for i := range 300 {
				books.Put(t, fmt.Sprintf("book-%03d", i), i)
			}
			return 0, nil
		}),
		grains.OnIndex(grains.NewIndex[shelf, shelf]("Shelf", "byRating"), func(s *shelf) []shelf { return []shelf{*s} }),
	).Keeps(books)}})[0]
	for key, rating := range map[string]float64{"a": 1.25, "b": 2.5} {
		_, err := fill.Call(t.Context(), n, key, rating)
		must(t, err)
	}
	b, console := newPage(t), "http://"+n.HTTPAddr()+"/console/"
	b.Open(console + "#/key?kind=Shelf&key=a&collection=books")
	for _, search := range [][2]string{
		{"book-217 ", `Find\s+Entries in ascending order\s+Key\s+Value\s+book-217\s`},
		{"book-1", `No entry has exactly the key book-1\..*Value\s+book-100\s`},
		{"book-000", `Find\s+Entries in ascending order\s+Key\s+Value\s+book-000\s`},
	} {
		b.Shows("#entries", "book")
		b.Fill("[name=from]", search[0])
		b.Press(browser.EnterKey)
		b.Shows("section:focus", search[1])
	}
	b.audit("table")
	for _, by := range []string{"", "&by=Rating"} {
		b.Open(console + "#/grains?kind=Shelf&index=byRating&count=true&sum=Rating" + by)
		b.Shows("#outcome", `^2 matches\. Sum of Rating: 3\.75\.`)
	}
}
