//go:build long

package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const (
	asProgram = "FLEET_AS_PROGRAM" // the environment variable that makes the test binary run the example
	patience  = 2 * time.Minute
)

var (
	pictures = flag.String("pictures", "", "directory for the manual's picture of the page")
	states   = flag.String("states", "", "directory for pictures of each state of the page, on each screen")

	desktop = browser.Screen{Width: 1100, Height: 740, Scheme: "light"}
	phone   = browser.Screen{Width: 360, Height: 1080, Scheme: "dark"}
)

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	m.Run()
}

// node is the example as a process.
type node struct {
	*nodeproc.Process

	web  *url.URL
	args []string
}

func (n *node) start(t *testing.T) {
	t.Helper()
	cmd := exec.Command(os.Args[0], n.args...)
	cmd.Env = append(os.Environ(), asProgram+"=1")
	p, err := nodeproc.Run(cmd, "")
	must(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Log(p.Stderr())
		}
	})
	n.Process = p
}

func (n *node) isReady() bool { return strings.Contains(n.Stderr(), "program is ready") }

// startCluster starts three nodes that each hold all data.
func startCluster(t *testing.T) (nodes []*node) {
	t.Helper()
	consul := testservice.Consul(t, consulproc.Options{})
	for i := range 3 {
		n := &node{web: &url.URL{Scheme: "http", Host: freeport.Addr(t)}}
		n.args = []string{
			"--node", fmt.Sprint("n", i), "--data", t.TempDir(), "--consul", consul.Addr(), "--cluster", "fleet",
			"--web", n.web.Host, "--listen", freeport.Addr(t), "--http", "127.0.0.1:0",
		}
		n.start(t)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		poll.Within(t, patience, "the node is ready", n.isReady)
	}
	return nodes
}

// visitor is a browser that shows the dashboard.
type visitor struct{ *browser.Browser }

func visit(t *testing.T, address string) visitor {
	t.Helper()
	v := visitor{browser.New(t)}
	v.Refusals = true // requests fail while a node is down
	v.SetScreen(desktop)
	v.Open(address)
	v.Shows("#watchers", "You")
	v.Run(record)
	v.Run(`() => document.styleSheets[0].insertRule("* { transition: none !important }")`) // without a GPU, they take a processor
	return v
}

// until waits until a JavaScript expression is true.
func (v visitor) until(expression string) {
	v.Helper()
	v.Run(`async () => { while (!(` + expression + `)) await new Promise((next) => setTimeout(next, 100)); }`)
}

// isTold waits until the page has shown a note, which the next one may have replaced.
func (v visitor) isTold(text string) {
	v.Helper()
	v.until(fmt.Sprintf("notes.some((note) => note.includes(%q))", text))
}

// seesAllMove waits until each courier has moved.
func (v visitor) seesAllMove() {
	v.Helper()
	v.until(fmt.Sprint("couriers.children.length === ", len(names)))
	v.Run(`() => { for (const c of couriers.children) c.was = c.style.translate; }`)
	v.until(`[...couriers.children].every((c) => c.style.translate !== c.was)`)
}

// check audits the page on each screen.
func (v visitor) check(state string) {
	v.Helper()
	for _, s := range []browser.Screen{phone, desktop} {
		v.SetScreen(s)
		if *states != "" {
			v.SavePicture(filepath.Join(*states, fmt.Sprintf("%s-%d.png", state, s.Width)))
		}
		if v.Run(`() => document.documentElement.scrollWidth > innerWidth`) != "false" {
			v.Errorf("%s is wider than %v", state, s)
		}
	}
}

// record keeps the numbers of the deliveries that the page shows, each distance, and each note.
const record = `() => {
	const observe = (element, read) => {
		const seen = [...element.childNodes].map(read).reverse();
		new MutationObserver((changes) => seen.push(...changes.flatMap((c) => [...c.addedNodes].map(read)))).observe(element, { childList: true });
		return seen;
	};
	window.numbers = observe(deliveries, (item) => item.value);
	window.distances = observe(km, (text) => Number(text.data));
	window.notes = observe(note, (text) => text.data);
}`

// TestDashboardAcrossKills kills each node of three in turn while it serves two browsers.
// The couriers must move on, and each delivery must appear once and in order.
func TestDashboardAcrossKills(t *testing.T) {
	nodes := startCluster(t)
	var serving atomic.Pointer[node]
	serving.Store(nodes[0])
	balancer := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite:  func(r *httputil.ProxyRequest) { r.SetURL(serving.Load().web) },
		ErrorLog: log.New(io.Discard, "", 0),
	})
	t.Cleanup(balancer.Close)
	alice, bob := visit(t, balancer.URL), visit(t, balancer.URL)
	bob.SetScreen(browser.Phone)
	alice.Shows("#watching", "^2 watching")
	alice.seesAllMove()

	for i, n := range nodes {
		n.Kill()
		killed := time.Now()
		alice.Shows("#status", "Reconnecting")
		if i == 0 {
			alice.check("reconnecting")
		}
		serving.Store(nodes[(i+1)%len(nodes)])
		alice.Shows("#status", "Live")
		alice.seesAllMove()
		t.Logf("all couriers had moved %v after the kill of node %d", time.Since(killed), i)
		bob.Shows("#status", "Live")
		alice.Shows("#watching", "^2 watching")
		n.start(t)
		poll.Within(t, patience, "the node is ready", n.isReady)
		alice.seesAllMove()
	}

	alice.Use("Order a delivery")
	alice.isTold("has delivered your order")
	alice.until(`numbers.at(-1) === Number(delivered.textContent)`)
	if got := alice.Run(`() => numbers.every((n, i) => n === numbers[0] + i) || numbers`); got != "true" {
		t.Errorf("the page has shown the deliveries %s", got)
	}
	if got := alice.Run(`() => distances.filter((km, i) => km < distances[i - 1])`); got != "[]" {
		t.Errorf("the distance has fallen to %s", got)
	}
	alice.check("live")
	if *pictures != "" {
		alice.Call("Emulation.setDeviceMetricsOverride", map[string]any{"width": desktop.Width, "height": desktop.Height, "deviceScaleFactor": 1.5, "mobile": false})
		alice.Run(`() => document.activeElement.blur()`)
		alice.SavePicture(filepath.Join(*pictures, "fleet.png"))
	}

	for range 10 {
		if got := bob.Run(`() => { notes.length = 0; order.click(); order.click(); return Promise.resolve().then(() => notes); }`); got != "[Ordering…]" {
			t.Errorf("two clicks have caused the notes %s", got)
		}
		bob.until(`note.textContent !== "Ordering…"`)
	}
	bob.Shows("#mine", "(Waiting.*){3}")
	bob.Run(`() => mine.querySelector("li:last-child button").click()`)
	bob.isTold("canceled")
	bob.Use("Order a delivery")
	bob.isTold("Too many orders")
	bob.check("limited")
	bob.Open("about:blank")
	alice.Shows("#presence", `^1 watching\s+You$`)
	checkEventSource(alice)
	checkReload(alice)
}

// checkReload checks that an order without a reply keeps its ID across a reload.
func checkReload(v visitor) {
	v.Helper()
	const send = `() => new Promise((sent) => {
		window.fetch = (url) => new Promise(() => String(url).includes("/Place") && sent(String(url)));
		order.click();
	})`
	first := v.Run(send)
	v.Call("Page.reload", nil)
	v.Shows("#note", "may have worked")
	if second := v.Run(send); second != first {
		v.Errorf("the page has sent %s, and then %s", first, second)
	}
}

// checkEventSource checks how the browser treats streams other than the one that the page uses.
func checkEventSource(v visitor) {
	v.Helper()
	watch := `() => new Promise((show) => {
		const events = new EventSource("/api/Fleet/Dashboard?key=city");
		events.onmessage = (event) => show(JSON.parse(event.data).Watching.length);
	})`
	if got := v.Run(watch); got != "1" {
		v.Errorf("watching the dashboard: got %s watchers", got)
	}
	follow := `() => new Promise((show) => {
		const events = new EventSource("/api/Fleet/deliveries?key=city");
		events.onmessage = (event) => show(JSON.parse(event.data).Seq);
	})`
	if got := v.Run(follow); got != "1" {
		v.Errorf("following from the start: got %s", got)
	}
	// A page that ignores a permanent failure must not make the browser reconnect forever.
	ignore := `() => new Promise((done) => {
		const reasons = [], events = new EventSource("/api/Fleet/deliveries?key=city&after=1000000");
		events.addEventListener("failure", (event) => reasons.push(JSON.parse(event.data).reason) > 1 && done(reasons));
		events.onerror = () => events.readyState === EventSource.CLOSED && done(reasons);
	})`
	if got := v.Run(ignore); got != "[CURSOR_AHEAD]" {
		v.Errorf("following from a cursor in the future: got the failures %s, want one", got)
	}
}
