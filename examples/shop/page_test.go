//go:build long

package main

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/client"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/poll"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const patience = 3 * time.Minute

var (
	pictures = flag.String("pictures", "", "directory for the manual's picture of the page")
	states   = flag.String("states", "", "directory for pictures of each state of the pages, on each screen")

	desktop = browser.Screen{Width: 1100, Height: 810, Scheme: "light"}
	screens = []browser.Screen{
		browser.Phone,
		{Width: 360, Height: 1500, Scheme: "light"},
		{Width: 1100, Height: 810, Scheme: "dark"},
		desktop,
	}
)

// shop is the program as a process, with a provider that declines more than 100 euros.
type shop struct {
	*testing.T
	*nodeproc.Process
	provider

	web, listen, data, url string
	answers                sync.RWMutex // while the test holds it, the provider charges but does not answer
	// If trouble is set, it runs after each charge, and can spoil the answer.
	trouble atomic.Pointer[http.HandlerFunc]
}

func startShop(t *testing.T) *shop {
	t.Helper()
	s := &shop{T: t, web: freeport.Addr(t), listen: freeport.Addr(t), data: t.TempDir()}
	cards := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id, _ := io.ReadAll(r.Body)
		cents, _ := strconv.ParseInt(r.FormValue("cents"), 10, 64)
		if cents > 100_00 {
			w.WriteHeader(http.StatusPaymentRequired)
			return
		}
		s.charges.Store(string(id), cents)
		if trouble := s.trouble.Load(); trouble != nil {
			(*trouble)(w, r)
		}
		s.answers.RLock()
		defer s.answers.RUnlock()
	}))
	t.Cleanup(cards.Close)
	s.url = cards.URL
	s.restart()
	return s
}

// silence keeps the provider from answering until the test calls resume.
func (s *shop) silence() (resume func()) {
	s.answers.Lock()
	resume = sync.OnceFunc(s.answers.Unlock)
	s.Cleanup(resume)
	return resume
}

func (s *shop) restart() {
	s.Helper()
	cmd := exec.Command(os.Args[0], "--web", s.web, "--data", s.data, "--listen", s.listen, "--http", "127.0.0.1:0")
	cmd.Env = append(os.Environ(), providerURL+"="+s.url)
	p, err := nodeproc.Run(cmd, "")
	must(s.T, err)
	s.Cleanup(p.Kill)
	s.Process = p
	ctx, cancel := context.WithTimeout(s.T.Context(), patience)
	defer cancel()
	must(s.T, p.Until(ctx, func() bool { return strings.Contains(p.Stderr(), "program is ready") }))
}

// shopper is a browser that shows the shop.
type shopper struct{ *browser.Browser }

func (s *shop) visit() shopper {
	s.Helper()
	b := shopper{browser.New(s.T)}
	b.Refusals = true // requests are refused, and fail while the node is down
	b.SetScreen(desktop)
	b.Open("http://" + s.web)
	b.Shows("#title", "gala")
	return b
}

func (b shopper) submit(email, password string) {
	b.Helper()
	b.Fill("[name=email]", email)
	b.Fill("[name=password]", password)
	b.Press(browser.EnterKey)
}

func (b shopper) logIn(email string) shopper {
	b.Helper()
	b.submit(email, "a long secret")
	b.Shows("#email", email)
	return b
}

// hold takes seats by their names, as in "A1 A2".
func (b shopper) hold(seats string) {
	b.Helper()
	for seat := range strings.FieldsSeq(seats) {
		b.sees(seat, "free")
		b.Use(seatLabel(seat, "free"))
		b.sees(seat, "held for you")
	}
}

func (b shopper) sees(seat, state string) {
	b.Helper()
	b.Shows(fmt.Sprintf("[aria-label='%s']", seatLabel(seat, state)), ".")
}

func seatLabel(seat, state string) string {
	return fmt.Sprintf("Seat %s %s, %s", seat[:1], seat[1:], state)
}

// check audits the page on each screen. If show is not nil, it runs first each time.
func (b shopper) check(state string, show func()) {
	b.Helper()
	if b.Run(`() => typeof axe`) == "undefined" {
		axe, err := os.ReadFile(filepath.Join(nodeproc.Tools(), "axe", "axe.min.js"))
		if err != nil {
			testservice.Lacking(b.T, "axe-core", "make chromium fetches it, with npm")
		}
		b.Call("Runtime.evaluate", map[string]any{"expression": string(axe)})
	}
	for _, s := range screens {
		b.SetScreen(s)
		if show != nil {
			show()
		}
		b.still()
		if *states != "" {
			b.SavePicture(filepath.Join(*states, fmt.Sprintf("%s-%d-%s.png", state, s.Width, s.Scheme)))
		}
		if found := b.Run(violations); found != "" {
			b.Errorf("%s, %v: %s", state, s, found)
		}
		if b.Run(`() => document.documentElement.scrollWidth > innerWidth`) != "false" {
			b.Errorf("%s is wider than %v", state, s)
		}
		if found := b.Run(hardToTap); found != "" && s.Width == browser.Phone.Width {
			b.Errorf("%s, %v: these buttons are hard to tap: %s", state, s, found)
		}
	}
}

// hardToTap lists the buttons that are smaller than 44 pixels, and the one for paying unless it is well inside the screen.
const hardToTap = `() => [...document.querySelectorAll("button")].filter((button) => {
	const { width, height, bottom } = button.getBoundingClientRect();
	return width > 0 && (Math.min(width, height) < 44 || button.id === "buy" && bottom > innerHeight - 16);
}).map((button) => button.ariaLabel ?? button.innerText).join("; ")`

const violations = `async () => (await axe.run({ preload: false, resultTypes: ["violations"] })).violations
	.map((v) => v.help + ": " + v.nodes[0].html).join("\n")`

// still ends the page's transitions.
func (b shopper) still() {
	b.Helper()
	b.Run(`() => document.getAnimations().forEach((a) => a instanceof CSSTransition && a.finish())`)
	b.Drawn()
}

// picture saves the manual's picture.
func (b shopper) picture() {
	b.Helper()
	if *pictures == "" {
		return
	}
	b.Call("Emulation.setDeviceMetricsOverride", map[string]any{"width": desktop.Width, "height": 784, "deviceScaleFactor": 1.5, "mobile": false})
	b.Run(`() => { document.activeElement.blur(); scrollTo(0, 0); }`)
	b.still()
	b.SavePicture(filepath.Join(*pictures, "shop.png"))
	b.SetScreen(desktop)
}

// places returns where the things are that a customer clicks, on a phone and on a desktop.
func (b shopper) places() (text string) {
	b.Helper()
	for _, s := range []browser.Screen{screens[0], desktop} {
		b.SetScreen(s)
		b.Run(`() => scrollTo(0, 0)`)
		text += b.Run(`() => ["seats", "buy", "history"].map((id) => document.getElementById(id).getBoundingClientRect().top) + ";"`)
	}
	return text
}

// TestPages takes a customer and an organizer through each state of the pages, with the keyboard.
func TestPages(t *testing.T) {
	s := startShop(t)
	alice, bob := s.visit(), s.visit().logIn("bob@example.com")
	for _, seats := range []string{"A4 A5 A6 A7", "B3 B4 B5", "A1 A2", "D8 D9"} {
		bob.hold(seats)
		bob.Run(`() => document.getElementById("buy").click()`)
		bob.Shows("#buy-note", "^Paid")
	}
	bob.hold("B8 B9 E2")

	alice.check("logged-out", func() {
		alice.Use("Seat C 5, free")
		alice.Shows("#tip", "Log in to hold")
	})
	alice.submit("bob@example.com", "a wrong guess")
	alice.Shows("#login-note", "password is wrong")
	alice.check("wrong-password", nil)
	alice.logIn("alice@example.com")
	alice.check("empty", nil)
	places := alice.places()
	check := func(state string, show func()) {
		t.Helper()
		alice.check(state, show)
		if got := alice.places(); got != places {
			t.Errorf("%s has moved the controls from %s to %s", state, places, got)
		}
	}

	alice.Call("Input.dispatchKeyEvent", map[string]any{"type": "keyDown", "key": "ArrowRight"}) // the login has left the focus on C5
	alice.Press(browser.EnterKey)
	alice.sees("C6", "held for you")
	alice.hold("C7 C8 C9")
	alice.Use("Release C9")
	bob.sees("C9", "free")
	alice.Use("Seat C 8, held for you")
	alice.Shows("#basket", `(10:00|\d:\d\d) left.*2 seats × €30.00\s+€60.00.*wallet.*€50.00\s+€50.00.*card.*€10.00`)
	check("holding", nil)
	check("taken", func() {
		alice.Use("Seat B 9, on hold")
		alice.Shows("#tip", "Someone else")
	})

	resume := s.silence()
	alice.Use("Pay €60.00")
	alice.Shows("#orders", "Paying")
	check("paying", nil)
	resume()
	alice.Shows("#buy-note", "Paid. C6, C7 are yours")
	alice.sees("C7", "your ticket")
	bob.sees("C7", "sold")
	check("paid", nil)

	alice.hold("F3 F4 F5 F6 F7 F8 F9 F10")
	check("too-many", func() {
		alice.Use("Seat E 10, free")
		alice.Shows("#tip", "at most 8")
	})
	alice.Use("Pay €240.00")
	alice.Shows("#buy-note", "payment was not completed")
	bob.sees("F10", "free")
	check("declined", nil)

	alice.hold("D3 D4 D5")
	alice.picture()
	alice.Run(`() => { const now = performance.now.bind(performance); performance.now = () => now() + 9.25 * 60_000; }`)
	alice.Shows("#buy-note", "Less than a minute")
	check("expiring", nil)

	s.Kill()
	alice.Shows("#status", "Reconnecting")
	check("reconnecting", nil)
	s.restart()
	alice.Shows("#status", "Live")

	bob.Open("http://" + s.web + "/organizer.html")
	bob.Shows("#closed:not([hidden])", "Customer/Appoint "+digest("bob@example.com"))
	bob.check("no-organizer", nil)
	operator, err := client.Dial(t.Context(), s.listen)
	must(t, err)
	defer operator.Close()
	must(t, CustomerAt(operator, digest("bob@example.com")).Appoint(t.Context(), true))
	bob.Shows("#sales:not([hidden])", `€390.00.*€290.00 of it by card.*13 of 60.*Canceled\s+1\s+8`)
	bob.check("organizer", nil)
	alice.Use("Pay €90.00")
	bob.Shows("#sales:not([hidden])", `€480.00.*16 of 60`)
	must(t, CustomerAt(operator, digest("bob@example.com")).Appoint(t.Context(), false))
	bob.Shows("#closed:not([hidden])", "for organizers")
	alice.sees("D3", "your ticket")
	alice.hold("E5")

	bob.Open("http://" + s.web)
	bob.Shows("#email", "bob")
	bob.Use("Log out")
	bob.Shows("#login:not([hidden])", "Log in")
	alice.Use("Erase my account")
	alice.check("erase", nil)
	alice.Use("Erase everything")
	alice.Shows("#login:not([hidden])", "Log in")
	bob.sees("E5", "free")
	bob.logIn("bob@example.com").sees("B8", "held for you")
}

// TestPageReportsExpiry frees a seat without a click, first early, as another tab would, and then when
// the countdown has ended, as the reminder would. Only the second is reported as an expiry.
func TestPageReportsExpiry(t *testing.T) {
	alice := startShop(t).visit().logIn("alice@example.com")
	const freeA1 = `async () => {
		const { connect } = await import("/api/quern.js");
		await connect("/api").call("/Event/Release", "gala", 0);
	}`

	alice.hold("A1")
	alice.Run(freeA1)
	alice.sees("A1", "free")
	alice.Shows("#buy-note", "^$")

	alice.hold("A1")
	alice.Run(`() => { const now = performance.now.bind(performance); performance.now = () => now() + 10 * 60_000; }`)
	alice.Shows("#countdown", "^0:00 left")
	alice.Run(freeA1)
	alice.Shows("#buy-note", "Your time ran out")
}

// loseNextReply withholds the reply to the page's next request. When the test calls window.lose, the request
// fails, as if the node had died between its commit and its reply.
const loseNextReply = `() => {
	const original = fetch;
	window.fetch = async (...args) => {
		if (!String(args[0]).endsWith("/buy")) return original(...args);
		window.fetch = original;
		await original(...args);
		await new Promise((lost) => { window.lose = lost; document.title = "answered"; });
		throw new TypeError("the reply was lost");
	};
}`

// TestPurchasesAcrossACrash kills the shop during one purchase, whose card has been charged and whose reply is
// lost, and before it gets another. Each must take effect once.
func TestPurchasesAcrossACrash(t *testing.T) {
	s := startShop(t)
	alice, bob := s.visit().logIn("alice@example.com"), s.visit().logIn("bob@example.com")
	alice.hold("B5 B6")
	bob.hold("A4")
	bob.sees("B6", "on hold")

	resume := s.silence()
	alice.Run(loseNextReply)
	alice.Use("Pay €60.00")
	alice.Shows("title", "answered")
	poll.Within(t, patience, "the card is charged", func() bool { return s.charged() > 0 })
	s.Kill()
	resume()
	alice.Run(`() => lose()`)
	bob.Shows("#status", "Reconnecting")
	bob.Use("Pay €30.00")
	s.restart()
	alice.Shows("#orders", `^B5, B6\s+€50.00 wallet \+ €10.00 card\s+€60.00\s+Paid$`)
	alice.Shows("#balance", "€0.00")
	alice.Shows("#buy-note", "^Paid")
	bob.Shows("#orders", `^A4\s+€30.00 wallet\s+€30.00\s+Paid$`)
	bob.Shows("#balance", "€20.00")
	alice.sees("A4", "sold")

	bob.hold("F1 F2 F3 F4 F5") // the card will be declined
	bob.Use("Pay €150.00")
	bob.Shows("#buy-note", "€20.00 is back in your wallet")
	bob.Shows("#balance", "€20.00")
	alice.sees("F5", "free")
	s.expect(t, 10_00)
}

// TestProviderInTrouble buys while the provider charges, but fails or hangs. The seats must stay sold, and the card must be
// charged once. A hanging attempt ends after a minute.
func TestProviderInTrouble(t *testing.T) {
	for name, trouble := range map[string]http.HandlerFunc{
		"fails": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) },
		"hangs": func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := startShop(t)
			var attempts atomic.Int32
			s.trouble.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				attempts.Add(1)
				trouble(w, r)
			})))
			alice := s.visit().logIn("alice@example.com")
			alice.hold("B5 B6")
			alice.Use("Pay €60.00")
			poll.Within(t, patience, "the provider is in trouble", func() bool { return attempts.Load() > 0 })
			alice.Call("Page.reload", nil)
			alice.Shows("#buy-note", "Your seats are safe")
			alice.sees("B5", "held for you")
			s.trouble.Store(nil)
			alice.Shows("#orders", `^B5, B6\s+€50.00 wallet \+ €10.00 card\s+€60.00\s+Paid$`)
			s.expect(t, 10_00)

			alice.hold("F1 F2 F3 F4") // the card will be declined
			alice.Use("Pay €120.00")
			alice.Shows("#buy-note", "payment was not completed")
			alice.Call("Page.reload", nil)
			alice.Shows("#buy-note", "^$")
			alice.Shows("#orders", `^F1–F4\s+The payment was not completed`)
		})
	}
}
