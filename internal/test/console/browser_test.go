package console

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

// browser controls one tab of a headless Chromium, using the DevTools protocol over a pipe. A
// browser is not safe for concurrent use.
type browser struct {
	*testing.T

	to, from *os.File
	reader   *bufio.Reader
	calls    int
	session  string
	// refusals is true if the test expects failed requests, which the browser logs as errors.
	refusals bool
}

func newBrowser(t *testing.T) *browser {
	t.Helper()
	program, err := nodeproc.Find("chromium", "chromium")
	if err != nil {
		testservice.Lacking(t, "chromium", err.Error())
	}
	testservice.Used(t, "chromium", "headless")
	//nolint:noctx // the cleanup closes it gracefully, before its directory is removed
	cmd := exec.Command(program, "--headless", "--remote-debugging-pipe", "--user-data-dir="+t.TempDir(), "--disable-gpu", "--disable-quic",
		"--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-proxy-server", "--hide-scrollbars")
	if os.Geteuid() == 0 {
		cmd.Args = append(cmd.Args, "--no-sandbox") // Chromium does not start as root without this flag
	}
	b := &browser{T: t}
	cmd.ExtraFiles = make([]*os.File, 2)
	cmd.ExtraFiles[0], b.to, err = os.Pipe()
	must(t, err)
	b.from, cmd.ExtraFiles[1], err = os.Pipe()
	must(t, err)
	b.reader = bufio.NewReader(b.from)
	p, err := nodeproc.Run(cmd, "")
	must(t, errors.Join(err, cmd.ExtraFiles[0].Close(), cmd.ExtraFiles[1].Close()))
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		_, _ = b.to.WriteString(`{"id":0,"method":"Browser.close"}` + "\x00")
		_, _ = io.Copy(io.Discard, b.from)
		if code, err := p.Wait(ctx); code != 0 || err != nil {
			t.Logf("the browser has ended with %d, %v: %s", code, err, p.Stderr())
		}
		must(t, errors.Join(b.to.Close(), b.from.Close()))
	})
	tab := b.call("Target.createTarget", object{"url": "about:blank", "browserContextId": b.call("Target.createBrowserContext", nil).BrowserContextID})
	b.session = b.call("Target.attachToTarget", object{"targetId": tab.TargetID, "flatten": true}).SessionID
	b.call("Runtime.enable", nil)
	b.call("Log.enable", nil)
	b.call("Emulation.setFocusEmulationEnabled", object{"enabled": true})
	b.call("Performance.enable", object{"timeDomain": "threadTicks"})
	b.screen(desktop)
	return b
}

// result has the fields that the tests use from any DevTools response.
type result struct {
	BrowserContextID, TargetID, SessionID string
	Data                                  []byte
	Result                                struct{ Value any }
	ExceptionDetails                      json.RawMessage
	Metrics                               []struct {
		Name  string
		Value float64
	}
}

// call calls a DevTools method. The test fails if the page has reported any errors since the
// previous call.
func (b *browser) call(method string, params object) result {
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
			Result result
		}
		must(b.T, json.Unmarshal(text[:len(text)-1], &m))
		switch logged := m.Params.Entry; {
		case m.Error != nil || m.Result.ExceptionDetails != nil:
			b.Fatalf("%.300s: %s", request, text)
		case m.ID == b.calls:
			return m.Result
		case logged.Source == "network" && b.refusals:
		case logged.Level == "error" || m.Method == "Runtime.exceptionThrown" || m.Method == "Runtime.consoleAPICalled":
			b.Errorf("the page reports %s", text)
		}
	}
}

// run calls a JavaScript function in the page, and returns its result as text.
func (b *browser) run(function string, args ...any) string {
	b.Helper()
	list, err := json.Marshal(append([]any{}, args...))
	must(b.T, err)
	return fmt.Sprint(b.call("Runtime.evaluate", object{
		"expression": fmt.Sprintf("(%s)(...%s)", function, list), "awaitPromise": true, "returnByValue": true,
	}).Result.Value)
}

func (b *browser) open(url string) {
	b.Helper()
	b.call("Page.navigate", object{"url": url})
}

// shows waits until the text of an element matches a pattern.
func (b *browser) shows(selector, pattern string) {
	b.Helper()
	again := time.NewTicker(100 * time.Millisecond)
	defer again.Stop()
	want := regexp.MustCompile("(?s)" + pattern)
	for began := time.Now(); !want.MatchString(b.run(`(s) => document.querySelector(s)?.innerText ?? ""`, selector)); <-again.C {
		if time.Since(began) > patience {
			b.Fatalf("%s does not show %s:\n%s", selector, pattern, b.run(`() => document.body.innerText`))
		}
	}
}

// These are the events for key presses.
var (
	tabKey   = object{"type": "keyDown", "key": "Tab", "windowsVirtualKeyCode": 9}
	enterKey = object{"type": "keyDown", "key": "Enter", "windowsVirtualKeyCode": 13, "text": "\r"}
)

func (b *browser) press(key object) {
	b.Helper()
	b.call("Input.dispatchKeyEvent", key)
}

// fill replaces the text of a field.
func (b *browser) fill(selector, text string) {
	b.Helper()
	b.run(`(s) => { const e = document.querySelector(s); e.focus(); e.select(); }`, selector)
	b.call("Input.insertText", object{"text": text})
}

// use presses Enter on the last link or button with the given name.
func (b *browser) use(name string) {
	b.Helper()
	b.run(`(name) => [...document.querySelectorAll("a, button")].findLast((e) => (e.ariaLabel ?? e.innerText) === name).focus()`, name)
	b.press(enterKey)
}

type screen struct {
	width, height int
	scheme        string
}

var desktop, phone = screen{1100, 1180, "light"}, screen{360, 740, "dark"}

func (b *browser) screen(s screen) {
	b.Helper()
	b.call("Emulation.setDeviceMetricsOverride", object{"width": s.width, "height": s.height, "deviceScaleFactor": 1, "mobile": false})
	b.call("Emulation.setEmulatedMedia", object{"features": []object{{"name": "prefers-color-scheme", "value": s.scheme}}})
	b.drawn()
}

func (b *browser) drawn() {
	b.Helper()
	b.run(`() => new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))`)
}

// worked returns the CPU time that the page has used.
func (b *browser) worked() time.Duration {
	b.Helper()
	for _, m := range b.call("Performance.getMetrics", nil).Metrics {
		if m.Name == "TaskDuration" {
			return time.Duration(m.Value * float64(time.Second))
		}
	}
	b.Fatal("the browser tells no time")
	return 0
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
