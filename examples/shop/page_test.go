//go:build long

package main

import (
	"context"
	"flag"
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/freeport"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
)

var pictures = flag.String("pictures", "", "directory for the manual's picture of the page")

// shopper is a browser in which a customer has logged in.
type shopper struct{ *browser.Browser }

func visit(t *testing.T, addr, email string) shopper {
	t.Helper()
	s := shopper{browser.New(t)}
	s.Refusals = true // requests fail while the node is down
	s.Open("http://" + addr)
	s.Shows("#login:not([hidden])", "Log in")
	s.Fill("[name=email]", email)
	s.Fill("[name=password]", "a long secret")
	s.Press(browser.EnterKey)
	s.Shows("#balance", "50.00")
	s.Shows("#title", "gala")
	return s
}

func (s shopper) hold(seats ...int) {
	s.Helper()
	for _, seat := range seats {
		s.Use(fmt.Sprintf("Seat %d, free", seat))
		s.sees(seat, "mine")
	}
}

func (s shopper) sees(seat int, status string) {
	s.Helper()
	s.Shows(fmt.Sprintf("[aria-label='Seat %d, %s']", seat, status), ".")
}

// loseNextReply withholds the reply to the page's next request. When the test calls window.lose, the request
// fails, as if the node had died between its commit and its reply.
const loseNextReply = `() => {
	const original = fetch;
	window.fetch = async (...args) => {
		window.fetch = original;
		await original(...args);
		await new Promise((lost) => { window.lose = lost; document.title = "answered"; });
		throw new TypeError("the reply was lost");
	};
}`

// TestPurchasesAcrossACrash kills the shop after it has committed one purchase, whose reply is lost, and
// before it gets another. Each must take effect once.
func TestPurchasesAcrossACrash(t *testing.T) {
	addr, data := freeport.Addr(t), t.TempDir()
	startShop := func() *nodeproc.Process {
		p := run(t, "shop", "", "--web", addr, "--data", data, "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0")
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		must(t, p.Until(ctx, func() bool { return strings.Contains(p.Stderr(), "program is ready") }))
		return p
	}
	shop := startShop()
	alice, bob := visit(t, addr, "alice@example.com"), visit(t, addr, "bob@example.com")
	alice.hold(15, 16)
	bob.hold(4)
	bob.sees(16, "held")

	alice.Run(loseNextReply)
	alice.Use("Buy 2 for €60.00")
	alice.Shows("title", "answered")
	shop.Kill()
	alice.Run(`() => lose()`)
	bob.Shows("#status", "Reconnecting")
	bob.Use("Buy 1 for €30.00")
	startShop()
	alice.Shows("#orders", `^Seats 15, 16 · €60.00\s+paid$`)
	alice.Shows("#balance", "€0.00")
	bob.Shows("#orders", `^Seats 4 · €30.00\s+paid$`)
	bob.Shows("#balance", "€20.00")
	alice.sees(4, "sold")

	bob.hold(51, 52, 53, 54, 55, 56, 57, 58) // the card will be declined
	bob.Use("Buy 8 for €240.00")
	bob.Shows("#orders", "canceled")
	bob.Shows("#balance", "€20.00")
	alice.sees(58, "free")

	alice.hold(27, 28, 43, 44, 45)
	bob.hold(23, 24, 25)
	if *pictures != "" {
		bob.sees(45, "held")
		bob.Run(`() => document.activeElement.blur()`)
		bob.SetScreen(browser.Screen{Width: 920, Height: 420, Scheme: "light"})
		bob.SavePicture(filepath.Join(*pictures, "shop.png"))
	}
	bob.Use("Log out")
	bob.Shows("#login:not([hidden])", "Log in")
	alice.Run(`() => { window.confirm = () => true; }`)
	alice.Use("Erase my account")
	alice.Shows("#login:not([hidden])", "Log in")
}
