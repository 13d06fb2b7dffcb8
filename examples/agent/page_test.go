//go:build long

package main

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const asProgram = "AGENT_AS_PROGRAM" // the environment variable that makes the test binary run the example

var (
	pictures = flag.String("pictures", "", "directory for the manual's picture of the page")
	states   = flag.String("states", "", "directory for pictures of each state of the page, on each screen")

	desktop = browser.Screen{Width: 1000, Height: 700, Scheme: "light"}
)

func TestMain(m *testing.M) {
	if os.Getenv(asProgram) != "" {
		main()
		return
	}
	m.Run()
}

// run starts the example as a process.
func run(t *testing.T, args []string) *nodeproc.Process {
	t.Helper()
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), asProgram+"=1")
	p, err := nodeproc.Run(cmd, "")
	must(t, err)
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Log(p.Stderr())
		}
	})
	poll.Within(t, 2*time.Minute, "the program is ready", func() bool { return strings.Contains(p.Stderr(), "program is ready") })
	return p
}

// visitor is a browser that shows the page.
type visitor struct{ *browser.Browser }

func (v visitor) say(text string) {
	v.Helper()
	v.Shows("#send:not([hidden]):enabled", "Send")
	v.Fill("#question", text)
	v.Press(browser.EnterKey)
}

// reload returns once the old page is gone.
func (v visitor) reload() {
	v.Helper()
	v.Run(`() => document.body.replaceChildren()`)
	v.Call("Page.reload", nil)
	v.Shows("#connection", "Live")
}

// check audits the page on each screen.
func (v visitor) check(state string) {
	v.Helper()
	axe, err := os.ReadFile(filepath.Join(nodeproc.Tools(), "axe", "axe.min.js"))
	if err != nil {
		testservice.Lacking(v.T, "axe-core", "make chromium fetches it, with npm")
	}
	v.Call("Runtime.evaluate", map[string]any{"expression": "if (!window.axe) {" + string(axe) + "\n}"})
	for _, s := range []browser.Screen{browser.Phone, desktop} {
		v.SetScreen(s)
		if *states != "" {
			v.SavePicture(filepath.Join(*states, fmt.Sprintf("%s-%d.png", state, s.Width)))
		}
		if found := v.Run(`async () => (await axe.run({ preload: false })).violations.map((v) => v.help + ": " + v.nodes[0].html).join("; ")`); found != "" {
			v.Errorf("%s, %v: %s", state, s, found)
		}
		if v.Run(`() => [...document.querySelectorAll("html, main")].some((e) => e.scrollWidth > e.clientWidth)`) != "false" {
			v.Errorf("%s is wider than %v", state, s)
		}
	}
}

// wantBill checks that the tokens left are the budget, less the words that the model has written on the page.
func (v visitor) wantBill() {
	v.Helper()
	v.Shows("#send:not([hidden])", "Send")
	const bill = `(budget) => [...messages.querySelectorAll(".assistant, .mail p")].reduce(
		(left, p) => left - p.textContent.trim().split(p.className ? " " : /\s+/).length, budget).toLocaleString("en")`
	v.Shows("#tokens", "^"+v.Run(bill, budget)+" tokens left$")
}

func TestPage(t *testing.T) {
	web := freeport.Addr(t)
	args := []string{"--data", t.TempDir(), "--web", web, "--listen", freeport.Addr(t), "--http", "127.0.0.1:0"}
	program := run(t, args)
	v := visitor{browser.New(t)}
	v.SetScreen(desktop)
	v.Open("http://" + web)
	v.Shows("#tokens", "^2,000 tokens left")
	v.check("welcome")

	// An approval survives a reload.
	v.Use("Email the team about Friday")
	v.Shows("#approval:not([hidden])", "Send this email")
	v.reload()
	v.Shows("#messages .mail", "team@example.com")
	v.check("approval")
	if *pictures != "" {
		v.Call("Emulation.setDeviceMetricsOverride", map[string]any{"width": 820, "height": 560, "deviceScaleFactor": 1.5, "mobile": false})
		v.SavePicture(filepath.Join(*pictures, "agent.png"))
		v.SetScreen(desktop)
	}
	v.Use("Approve")
	v.Shows("#messages", `The email was sent\.\s+That is settled`)
	v.wantBill()

	// Text stays text, and a long word does not widen the page.
	markup := `<img src=x onerror="document.title='ran'"><b>` + strings.Repeat("w", 120)
	v.say(markup)
	v.Shows("#messages", regexp.QuoteMeta(markup+"\n\nYou wrote “"+markup))
	if got := v.Run(`() => document.title + document.querySelectorAll("img, b").length`); got != "Assistant0" {
		t.Errorf("the markup was interpreted: %s", got)
	}
	v.check("markup")
	v.Refusals = true // requests fail from here on
	v.say(strings.Repeat("?", maxQuestionBytes+1))
	v.Shows("#problem", "too long")
	v.check("refused")

	// The reply continues after a reload. On a slow machine, it may have ended by then.
	whole := regexp.QuoteMeta(story)
	v.say("Tell me a story")
	v.Shows("main", "The miller's daughter")
	v.reload()
	v.Shows("main", `story\s+The miller's daughter counted every sack that came`)
	v.check("streaming")
	v.Shows("#messages", `story\s+`+whole+"$")
	v.wantBill()

	// The page itself presses Stop, so that it is in time.
	v.Run(`() => new MutationObserver((_, observer) => {
		if (draft.hidden || !draft.textContent.includes("sack")) return;
		observer.disconnect();
		document.getElementById("stop").click();
	}).observe(draft, { childList: true })`)
	v.say("Another story")
	v.Shows("#messages", `Another story\s+The miller's daughter.*Stopped\.$`)
	v.wantBill()
	v.check("stopped")

	// After a kill, a new reply replaces the partial one.
	v.say("A last story")
	v.Shows("main", `last story\s+The miller's daughter`)
	program.Kill()
	v.Shows("#connection", "Reconnecting")
	v.check("reconnecting")
	run(t, args)
	v.Shows("#messages", `last story\s+`+whole+"$")
}
