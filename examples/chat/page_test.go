//go:build long

package main

import (
	"context"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

var pictures = flag.String("pictures", "", "directory for the manual's picture of the page")

// program is the example, run as a process that can be killed.
type program struct {
	*nodeproc.Process

	page, data string
}

func (p *program) start(t *testing.T) {
	t.Helper()
	cmd := exec.Command(os.Args[0], "--web", p.page, "--data", p.data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
	cmd.Env = append(os.Environ(), asProgram+"=1")
	process, err := nodeproc.Run(cmd, "")
	must(t, err)
	t.Cleanup(process.Kill)
	p.Process = process
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	must(t, p.Until(ctx, func() bool { return strings.Contains(p.Stderr(), "program is ready") }))
}

// user is a browser with the page open.
type user struct{ *browser.Browser }

func join(t *testing.T, p *program, name string) user {
	t.Helper()
	u := user{browser.New(t)}
	u.Refusals = true // requests fail while the node is down
	u.Open("http://" + p.page)
	u.Shows("#status", "Live")
	u.Shows("#login:not([hidden])", "Join")
	u.Fill("[name=name]", name)
	u.Fill("[name=password]", name+"'s secret")
	u.Press(browser.EnterKey)
	u.Shows("#post:not([hidden])", "Send")
	return u
}

func (u user) say(text string) {
	u.Helper()
	u.Fill("[name=text]", text)
	u.Press(browser.EnterKey)
}

// lines returns the lines on the page, without their times.
func (u user) lines() string {
	u.Helper()
	return u.Run(`() => [...document.querySelectorAll("#lines li")].map((li) =>
		li.querySelector(".from").textContent + ": " + (li.querySelector(".text") ?? li.childNodes[1]).textContent.trim()).join("\n")`)
}

// loseNextReply makes the page's next call succeed on the node, but withholds the reply. When the
// test calls window.lose, the call fails in the page, as if the node had died between its commit
// and its reply.
const loseNextReply = `() => {
	const original = fetch;
	window.fetch = async (...args) => {
		window.fetch = original;
		await original(...args);
		await new Promise((lost) => { window.lose = lost; document.title = "answered"; });
		throw new TypeError("the reply was lost");
	};
}`

// TestTwoBrowsersAcrossACrash lets two users talk while the node is killed and restarted. Both must
// see each line once, in the same order.
func TestTwoBrowsersAcrossACrash(t *testing.T) {
	addrs, err := freeport.Addrs(1)
	must(t, err)
	p := &program{page: addrs[0], data: t.TempDir()}
	p.start(t)
	alice, bob := join(t, p, "alice"), join(t, p, "bob")
	want := []string{"alice: joined", "bob: joined"}
	say := func(u user, from, text string) {
		u.say(text)
		want = append(want, from+": "+text)
	}
	say(alice, "alice", "I am about to kill the node with SIGKILL.")
	bob.Shows("#lines", "SIGKILL")
	say(bob, "bob", "Go ahead. Does <img src=x onerror=alert(1)> stay text?")
	alice.Shows("#lines", "stay text")

	alice.Run(loseNextReply)
	say(alice, "alice", "It does. This line is stored, but its reply gets lost.")
	alice.Shows("title", "answered")
	p.Kill()
	alice.Run(`() => lose()`)
	bob.Shows("#status", "Reconnecting")
	say(alice, "alice", "I wrote this one while the node was down.")
	say(alice, "alice", "And this one.")
	alice.Shows("#unsent", "gets lost.*was down.*And this one")

	p.start(t)
	bob.Shows("#lines", "And this one")
	say(bob, "bob", "I have all three, once each and in order.")
	for _, u := range []user{alice, bob} {
		u.Shows("#lines", "all three")
		u.Shows("#status", "Live")
		u.Shows("#members", "alice.*bob")
		if got := u.lines(); got != strings.Join(want, "\n") {
			t.Errorf("got the lines\n%s\nwant\n%s", got, strings.Join(want, "\n"))
		}
	}
	if *pictures != "" {
		alice.SetScreen(browser.Screen{Width: 900, Height: 560, Scheme: "light"})
		alice.SavePicture(filepath.Join(*pictures, "chat.png"))
	}
	checkEventSource(alice, "/api")
}

// checkEventSource checks how the browser treats streams other than the one that the page uses.
func checkEventSource(u user, node string) {
	u.Helper()
	watch := `(node) => new Promise((showMembers) => {
		const who = new EventSource(node + "/Room/Who?key=lobby");
		who.onmessage = (event) => showMembers(JSON.parse(event.data));
	})`
	if got := u.Run(watch, node); got != "[alice bob]" {
		u.Errorf("watching Who: got %s", got)
	}
	follow := `(node) => new Promise((show) => {
		const lines = new EventSource(node + "/Room/lines?key=lobby");
		lines.onmessage = (event) => show(JSON.parse(event.data).Value);
	})`
	if got := u.Run(follow, node); got != "map[Event:joined From:alice]" {
		u.Errorf("following from the start: got %s", got)
	}
	// A page that ignores a permanent failure must not make the browser reconnect forever.
	ignore := `(node) => new Promise((done) => {
		const reasons = [], events = new EventSource(node + "/Room/lines?key=lobby&after=1000");
		events.addEventListener("failure", (event) => reasons.push(JSON.parse(event.data).reason) > 1 && done(reasons));
		events.onerror = () => events.readyState === EventSource.CLOSED && done(reasons);
	})`
	if got := u.Run(ignore, node); got != "[CURSOR_AHEAD]" {
		u.Errorf("following from a cursor in the future: got the failures %s, want one", got)
	}
}
