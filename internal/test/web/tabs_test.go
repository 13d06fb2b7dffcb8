//go:build long

package web

import (
	"context"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/serve"
)

// page has four views. It shows every value that it receives, so a repetition would show.
const page = `<!doctype html><link rel="icon" href="data:,"><button>Add</button><p id="status"></p><p id="seen"></p>
<script type="module">
import { connect } from "/api/quern.js";
const api = connect(undefined, { batch: false, onStatus: (status) => (document.querySelector("#status").textContent = status) });
const seen = [[], [], [], []];
const show = (i, value) => {
  seen[i].push(value);
  document.querySelector("#seen").textContent = seen.join(" ");
};
["a", "b"].forEach((key, i) => {
  api.watch("/Board/Total", key, {}, (total) => show(2 * i, total));
  api.follow("/Board/clicks", key, ({ Value }) => show(2 * i + 1, Value));
});
document.querySelector("button").onclick = () => ["a", "b"].forEach((key) => api.call("/Board/Add", key, { By: 1 }));
</script>`

// asProgram is the environment variable that makes the test binary serve the page.
const asProgram = "BOARDS_AS_PROGRAM"

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) == "" {
		os.Exit(m.Run())
	}
	serve.Program{Kinds: []*grains.Kind{boards()}, Start: func(_ context.Context, node *quern.Node) (http.Handler, error) {
		mux := http.NewServeMux()
		mux.Handle("/api/", http.StripPrefix("/api", node.Web(add.Allow(grains.Anyone), total.Allow(grains.Anyone), clicks.Allow(grains.Anyone))))
		mux.HandleFunc("/", func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, page) })
		return mux, nil
	}}.Main()
}

// loseReplies lets the next two calls reach the node, and withholds their replies until the test calls lose.
const loseReplies = `() => {
	const original = fetch, lost = new Promise((resolve) => (window.lose = resolve));
	let calls = 0;
	window.fetch = async (...args) => {
		if (String(args[0]).endsWith("/views") || ++calls > 2) return original(...args);
		await original(...args);
		await lost;
		throw new TypeError("the reply was lost");
	};
}`

// TestTenTabs opens forty views over HTTP/1.1, closes the tab that has the connection, and kills the node.
func TestTenTabs(t *testing.T) {
	addrs, err := freeport.Addrs(1)
	if err != nil {
		t.Fatal(err)
	}
	data := t.TempDir()
	start := func() *nodeproc.Process {
		cmd := exec.Command(os.Args[0], "--web", addrs[0], "--data", data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
		cmd.Env = append(os.Environ(), asProgram+"=1")
		p, err := nodeproc.Run(cmd, data)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(p.Kill)
		if err := p.Until(t.Context(), func() bool { return strings.Contains(p.Stderr(), "program is ready") }); err != nil {
			t.Fatal(err)
		}
		return p
	}
	node, b := start(), browser.New(t)
	b.Refusals = true // requests fail while the node is down
	var tabs []browser.Tab
	allShow := func(selector, pattern string) {
		t.Helper()
		for _, tab := range tabs {
			b.Switch(tab)
			b.Shows(selector, pattern)
		}
	}
	for range 11 {
		tabs = append(tabs, b.NewTab())
		b.Open("http://" + addrs[0])
		b.Shows("#seen", "^0 0$")
	}
	b.Use("Add")
	allShow("#seen", "^0,1 1 0,1 1$")

	b.CloseTab(tabs[0])
	tabs = tabs[1:]
	allShow("#status", "live")
	b.Run(loseReplies)
	b.Use("Add")
	allShow("#seen", "^0,1,2 1,2 0,1,2 1,2$")

	node.Kill()
	b.Run(`() => lose()`)
	allShow("#status", "reconnecting")
	b.Use("Add")
	node = start()
	allShow("#seen", "^0,1,2,3 1,2,3 0,1,2,3 1,2,3$")
	allShow("#status", "live")
	b.Use("Add")
	allShow("#seen", "^0,1,2,3,4 1,2,3,4 0,1,2,3,4 1,2,3,4$")

	if code, err := node.Stop(t.Context()); code != 0 || err != nil {
		t.Errorf("with an open stream, the program stopped with %d, %v: %s", code, err, node.Stderr())
	}
}
