//go:build long

package console

import (
	"crypto/sha256"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/handles"
	"github.com/quern-io/quern/internal/test/rig/browser"
)

// This string contains markup, quotes, characters that are special in URLs, right-to-left text and
// emoji.
const odd = `x<img src=x><b>"it's"</b> &amp;?#%2F+ שלום مرحبا 👩🏽` + "\u200d🚀"

var oddText = regexp.QuoteMeta(odd)

type account struct{ Cents int64 }

var (
	deposit = grains.Write[int64, int64]("Account", "Deposit")
	pay     = grains.Write[int64, int64]("Account", "Pay")
)

func accounts() *grains.Kind {
	return grains.New("Account",
		grains.OnWrite(deposit, func(a *account, t *grains.Turn, cents int64) (int64, error) {
			if t.Key() == "closed" {
				return 0, failure.Refusal("CLOSED").Refuse("%s", odd)
			}
			a.Cents += cents
			return a.Cents, nil
		}),
		grains.OnWrite(pay, func(a *account, t *grains.Turn, cents int64) (int64, error) {
			a.Cents -= cents
			deposit.Send(t, "closed", cents)
			return a.Cents, nil
		}))
}

// openKey opens the view of a key.
func (b *page) openKey(kind, key string) {
	b.Helper()
	b.Run(`(kind, key) => { location.hash = "#/key?" + new URLSearchParams({ kind, key }); }`, kind, key)
	b.Shows("main", `^\w+\s+`+kind+`\s+`+regexp.QuoteMeta(key)+`\s+[^L\s]`) // and not "Loading"
}

// TestKeyPages finds and changes a key of each kind.
func TestKeyPages(t *testing.T) {
	t.Parallel()
	b, ctx := newPage(t), t.Context()
	n := openNodes(t, quern.Config{Shards: 8, Kinds: []*grains.Kind{accounts()}})[0]
	_, err := handles.AddMany(ctx, n, []string{odd, "x\u202etxt.exe"}, nil)
	must(t, err)
	_, err = n.Map(odd).Put(ctx, []byte(odd+"\r\n"), handles.PutOptions{TTL: time.Hour})
	must(t, err)
	_, err = n.Lock(odd).Acquire(ctx, quern.LockOptions{Owner: odd, TTL: 10 * time.Minute})
	must(t, err)
	_, err = pay.Call(ctx, n, odd, 2)
	must(t, err)

	b.Open("http://" + n.HTTPAddr())
	b.Shows("#troubles", oddText+".*Needs attention")
	b.audit("overview")
	b.Shows(".findings", "Open the stuck messages")
	b.Use("Nodes")
	b.Shows("main", `ready.*\(devel\)`)
	b.Fill("#search input", "x")
	b.Press(browser.EnterKey)
	b.Shows("main", `5 keys.*xU\+202Etxt.exe.*lock\s+All keys\s+`+oddText)
	if shown := b.Run(`() => document.querySelector("main").innerText`); strings.Contains(shown, "Cents") {
		t.Errorf("the list shows a state: %s", shown)
	}
	b.audit("search")

	b.Use(odd) // the account
	b.Shows("#messages", "refused.*CLOSED")
	b.audit("grain")
	b.choose("method", "Deposit")
	b.Fill("[name=request]", "9007199254740995") // a float64 cannot represent this number
	b.Use("Call")
	b.Shows("main", `Deposit returned 9007199254740993.*Cents\s+9007199254740993`)
	b.Run(`() => document.querySelector("summary").click()`)
	b.Shows("pre", `\{\n  "Cents": 9007199254740993\n\}`)

	b.openKey("counter", odd)
	b.audit("counter")
	b.Fill("[name=delta]", "41")
	b.Use("Add")
	b.Shows(".value", "^42$")

	b.openKey("map", odd)
	b.audit("map")
	b.Fill("textarea", "one\ntwo")
	b.Use("Save")
	b.Shows("main", "Saved.*Expires at")
	if e, err := n.Map(odd).Get(ctx); err != nil || string(e.Value) != "one\r\ntwo" {
		t.Errorf("the entry is %+v, %v", e, err)
	}

	b.openKey("lock", odd)
	b.Shows("#holders", oddText)
	b.audit("lock")
	b.Use("Force release")
	b.Fill("dialog input", "its machine is gone")
	b.Use("Release")
	b.Shows("main", "The lock is free")
}

// TestCollectionPages pages through a feed in both directions.
func TestCollectionPages(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	lines, post := grains.NewFeed[string]("Room", "lines"), grains.Write[int, int]("Room", "Post")
	n := openNodes(t, quern.Config{Shards: 8, Kinds: []*grains.Kind{grains.New("Room", grains.OnWrite(post, func(_ *struct{}, t *grains.Turn, n int) (int, error) {
		for range n {
			lines.Append(t, "<b>text</b>")
		}
		return n, nil
	})).Keeps(lines)}})[0]
	_, err := post.Call(t.Context(), n, odd, 60)
	must(t, err)

	b.Open("http://" + n.HTTPAddr())
	b.openKey("Room", odd)
	b.Shows("#collections", `lines\s+feed\s+60`)
	b.Use("lines")
	b.Shows("#entries tbody", `^60\s.*b.*text.*\s11\s`)
	b.audit("entries")
	b.Use("Next page")
	b.Shows("#entries tbody", `^10\s`)
	b.Use("Reverse the order")
	b.Shows("#entries tbody", `^1\s`)
}

func (b *page) signIn(token string) {
	b.Helper()
	b.Shows("header", "Sign in")
	b.Use("Sign in")
	b.Fill("dialog input", token)
	b.Press(browser.EnterKey)
}

// TestRights checks that the page shows and changes only the data that the signed-in user has
// rights to, and that a page from another site cannot change anything.
func TestRights(t *testing.T) {
	t.Parallel()
	b := newPage(t)
	b.Refusals = true
	access := filepath.Join(t.TempDir(), "access.yaml")
	must(t, os.WriteFile(access, fmt.Appendf(nil, `enforce: true
users:
  shop: {secrets: ["sha256:%x"], rights: ["read counter page:*"]}
  ops: {secrets: ["sha256:%x"], rights: [operate]}
`, sha256.Sum256([]byte("of-the-shop")), sha256.Sum256([]byte("of-the-operator"))), 0o600))
	nodes := openNodes(t, quern.Config{Shards: 8, Access: access}, quern.Config{Shards: 8})
	b.Open("http://" + nodes[0].HTTPAddr())
	b.Shows("h1", "Sign in to see this")
	b.audit("signed out")
	b.signIn("of-the-operator")
	b.Shows("main", "1 node serves")
	b.openKey("counter", "page:1")
	b.Shows("main .bad", "read counter page:1")
	b.Use("Sign out")
	b.signIn("of-the-shop")
	b.Shows(".value", "^0$")
	b.lacks("Add|Set to")
	b.Use("Overview")
	b.Shows("main", "No keys found that you may read")

	other := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(other.Close)
	b.Open(other.URL)
	b.Shows("body", "not found")
	b.Run(`async (url) => { await fetch(url, { method: "POST", mode: "no-cors", body: new Blob(['{"key":"k"}'], { type: "application/json" }) }).catch(() => {}); }`,
		"http://"+nodes[1].HTTPAddr()+"/quern.v1.CounterService/Add")
	if value, err := nodes[1].Counter("k").Get(t.Context()); value != 0 || err != nil {
		t.Errorf("another site's page has made the counter %d, %v", value, err)
	}
}

// TestKeyLists leads from the kinds and from the keys to the list of a kind whose state is not a struct.
func TestKeyLists(t *testing.T) {
	t.Parallel()
	move := grains.Write[string, int]("Guest", "Move")
	b := newPage(t)
	n := openNodes(t, quern.Config{Shards: 4, Kinds: []*grains.Kind{grains.New("Guest",
		grains.OnWrite(move, func(g *string, _ *grains.Turn, town string) (int, error) {
			*g = town
			return 0, nil
		}),
	)}})[0]
	for i := range 61 {
		_, err := move.Call(t.Context(), n, fmt.Sprint(i), "Oslo")
		must(t, err)
		_, err = n.Counter(fmt.Sprint(i)).Add(t.Context(), 1)
		must(t, err)
	}

	b.Open("http://" + n.HTTPAddr() + "/console/#/kinds")
	b.Shows("#kinds tbody", `^Guest\s+61\s+61\s+0\s+0`)
	b.Use("Guest")
	b.Shows("#grains", `Key\s+Value\s+0\s+Oslo`)
	b.Use("Keys")
	b.Shows("main", "20 keys on this page")
	b.Use("All keys of Guest")
	b.Shows("main", "50 grains on this page")
	b.Use("Next page")
	b.Shows("main", "11 grains on this page")

	b.Use("Keys")
	b.Shows("main", "20 keys on this page")
	b.Use("All keys of counter")
	b.Shows("main", "50 keys on this page")
	b.audit("keys of one kind")
	b.Use("Next page")
	b.Shows("main", "11 keys on this page")
}
