// Package browser controls a headless Chromium, for tests of web pages.
package browser

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// patience is the timeout for events that take only seconds on an idle machine.
const patience = 2 * time.Minute

type object = map[string]any

// Browser controls the tabs of a headless Chromium, using the DevTools protocol over a pipe. A
// Browser is not safe for concurrent use.
type Browser struct {
	*testing.T

	to, from *os.File
	reader   *bufio.Reader
	calls    int
	session  string // of the current tab
	profile  string
	// Set Refusals to true if the test expects failed requests, which the browser logs as errors.
	Refusals bool
}

// New starts a browser, which is closed when the test ends.
func New(t *testing.T) *Browser {
	t.Helper()
	program, err := nodeproc.Find("chromium", "chromium")
	if err != nil {
		testservice.Lacking(t, "chromium", err.Error())
	}
	testservice.Used(t, "chromium", "headless")
	cmd := exec.Command(program, "--headless", "--remote-debugging-pipe", "--user-data-dir="+t.TempDir(), "--disable-gpu", "--disable-quic",
		"--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server", "--hide-scrollbars",
		"--enable-bfcache") // as in the browsers that people use
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox") // Chromium does not start as root without this flag
	}
	b := &Browser{T: t}
	cmd.ExtraFiles = make([]*os.File, 2)
	cmd.ExtraFiles[0], b.to, err = os.Pipe()
	must(t, err)
	b.from, cmd.ExtraFiles[1], err = os.Pipe()
	must(t, err)
	b.reader = bufio.NewReader(b.from)
	p, err := nodeproc.Run(cmd, "")
	must(t, errors.Join(err, cmd.ExtraFiles[0].Close(), cmd.ExtraFiles[1].Close()))
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), patience)
		defer cancel()
		_, _ = b.to.WriteString(`{"id":0,"method":"Browser.close"}` + "\x00")
		_, _ = io.Copy(io.Discard, b.from)
		if code, err := p.Wait(ctx); code != 0 || err != nil {
			t.Logf("the browser exited with code %d and error %v; stderr: %s", code, err, p.Stderr())
		}
		must(t, errors.Join(b.to.Close(), b.from.Close()))
	})
	b.profile = b.Call("Target.createBrowserContext", nil).BrowserContextID
	b.NewTab()
	return b
}

// Tab identifies a tab of a Browser.
type Tab struct{ target, session string }

// NewTab opens a tab, and makes it the current one. All tabs share their cookies and connections.
func (b *Browser) NewTab() Tab {
	b.Helper()
	b.session = ""
	tab := b.Call("Target.createTarget", object{"url": "about:blank", "browserContextId": b.profile})
	b.session = b.Call("Target.attachToTarget", object{"targetId": tab.TargetID, "flatten": true}).SessionID
	b.Call("Runtime.enable", nil)
	b.Call("Log.enable", nil)
	b.Call("Emulation.setFocusEmulationEnabled", object{"enabled": true})
	b.Call("Performance.enable", object{"timeDomain": "threadTicks"})
	b.SetScreen(Desktop)
	return Tab{tab.TargetID, b.session}
}

// Switch makes a tab the current one.
func (b *Browser) Switch(to Tab) { b.session = to.session }

// CloseTab closes a tab. The caller must then switch to another one.
func (b *Browser) CloseTab(tab Tab) {
	b.Helper()
	b.session = ""
	b.Call("Target.closeTarget", object{"targetId": tab.target})
}

// unanswered is the ID of a request whose response nobody waits for.
const unanswered = -1

// Crash kills the process of the current tab. The caller must then switch to another one.
func (b *Browser) Crash() {
	b.Helper()
	_, err := fmt.Fprintf(b.to, `{"id":%d,"sessionId":%q,"method":"Page.crash"}`+"\x00", unanswered, b.session)
	must(b.T, err)
}

// Result has the fields that the tests use from any DevTools response.
type Result struct {
	BrowserContextID, TargetID, SessionID string
	Data                                  []byte
	Result                                struct{ Value any }
	ExceptionDetails                      json.RawMessage
	Metrics                               []struct {
		Name  string
		Value float64
	}
}

// Call calls a DevTools method. The test fails if the page has reported any errors since the
// previous call.
func (b *Browser) Call(method string, params object) Result {
	b.Helper()
	b.calls++
	request, err := json.Marshal(object{"id": b.calls, "sessionId": b.session, "method": method, "params": params})
	must(b.T, err)
	_, err = b.to.Write(append(request, 0))
	must(b.T, errors.Join(err, b.from.SetReadDeadline(time.Now().Add(patience))))
	for {
		text, err := b.reader.ReadBytes(0)
		must(b.T, err)
		var m struct {
			ID     int
			Method string
			Params struct {
				Entry struct{ Level, Source string }
			}
			Error  json.RawMessage
			Result Result
		}
		must(b.T, json.Unmarshal(text[:len(text)-1], &m))
		switch logged := m.Params.Entry; {
		case m.ID == unanswered:
		case m.Error != nil || m.Result.ExceptionDetails != nil:
			b.Fatalf("the DevTools request %.300s failed: %s", request, text)
		case m.ID == b.calls:
			return m.Result
		case logged.Source == "network" && b.Refusals:
		case logged.Level == "error" || m.Method == "Runtime.exceptionThrown" || m.Method == "Runtime.consoleAPICalled":
			b.Errorf("the page logged a message or threw an exception: %s", text)
		}
	}
}

// Run calls a JavaScript function in the page, and returns its result as text.
func (b *Browser) Run(function string, args ...any) string {
	b.Helper()
	list, err := json.Marshal(append([]any{}, args...))
	must(b.T, err)
	return fmt.Sprint(b.Call("Runtime.evaluate", object{
		"expression": fmt.Sprintf("(%s)(...%s)", function, list), "awaitPromise": true, "returnByValue": true,
	}).Result.Value)
}

// Open navigates to a URL.
func (b *Browser) Open(url string) {
	b.Helper()
	b.Call("Page.navigate", object{"url": url})
}

// Shows waits until the text of an element matches a pattern.
func (b *Browser) Shows(selector, pattern string) {
	b.Helper()
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	want := regexp.MustCompile("(?s)" + pattern)
	for began := time.Now(); !want.MatchString(b.Run(`(s) => document.querySelector(s)?.innerText ?? ""`, selector)); <-again.C {
		if time.Since(began) > patience {
			b.Fatalf("the text of %s does not match %s; the page's text is:\n%s", selector, pattern, b.Run(`() => document.body.innerText`))
		}
	}
}

// These are the events for key presses.
var (
	TabKey   = object{"type": "keyDown", "key": "Tab", "windowsVirtualKeyCode": 9}
	EnterKey = object{"type": "keyDown", "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"}
)

// Press presses a key.
func (b *Browser) Press(key object) {
	b.Helper()
	b.Call("Input.dispatchKeyEvent", key)
}

// Fill replaces the text of a field.
func (b *Browser) Fill(selector, text string) {
	b.Helper()
	b.Run(`(s) => { const e = document.querySelector(s); e.focus(); e.select(); }`, selector)
	b.Call("Input.insertText", object{"text": text})
}

// Use presses Enter on the last link or button with the given name.
func (b *Browser) Use(name string) {
	b.Helper()
	b.Run(`(name) => [...document.querySelectorAll("a, button")].findLast((e) => (e.ariaLabel ?? e.innerText) === name).focus()`, name)
	b.Press(EnterKey)
}

// Click clicks the last button with the given name. count is 2 for the second click of a double click.
func (b *Browser) Click(name string, count int) {
	b.Helper()
	var x, y int
	_, err := fmt.Sscan(b.Run(`(name) => {
		const button = [...document.querySelectorAll("button")].findLast((e) => (e.ariaLabel ?? e.innerText) === name);
		button.scrollIntoView({ block: "center" });
		const { x, y, width, height } = button.getBoundingClientRect();
		return Math.round(x + width / 2) + " " + Math.round(y + height / 2);
	}`, name), &x, &y)
	must(b.T, err)
	for _, event := range []string{"mousePressed", "mouseReleased"} {
		b.Call("Input.dispatchMouseEvent", object{"type": event, "x": x, "y": y, "button": "left", "clickCount": count})
	}
}

// Screen is the size and the color scheme of a display.
type Screen struct {
	Width, Height int
	Scheme        string
}

// These are typical screens. A new browser uses Desktop.
var (
	Desktop = Screen{1100, 1180, "light"}
	Phone   = Screen{360, 740, "dark"}
)

// SetScreen changes the screen on which the page is shown.
func (b *Browser) SetScreen(s Screen) {
	b.Helper()
	b.Call("Emulation.setDeviceMetricsOverride", object{"width": s.Width, "height": s.Height, "deviceScaleFactor": 1, "mobile": false})
	b.Call("Emulation.setEmulatedMedia", object{"features": []object{{"name": "prefers-color-scheme", "value": s.Scheme}}})
	b.Drawn()
}

// Drawn waits until the page has been drawn.
func (b *Browser) Drawn() {
	b.Helper()
	b.Run(`() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))`)
}

// Worked returns the CPU time that the page has used.
func (b *Browser) Worked() time.Duration {
	b.Helper()
	for _, m := range b.Call("Performance.getMetrics", nil).Metrics {
		if m.Name == "TaskDuration" {
			return time.Duration(m.Value * float64(time.Second))
		}
	}
	b.Fatal("Performance.getMetrics returned no TaskDuration metric")
	return 0
}

// SavePicture writes a screenshot to a PNG file.
func (b *Browser) SavePicture(path string) {
	b.Helper()
	must(b.T, os.WriteFile(path, b.Call("Page.captureScreenshot", nil).Data, 0o600))
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
