//go:build long

package console

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern"
	"github.com/quern-io/quern/failure"
	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/internal/test/rig/browser"
	"github.com/quern-io/quern/internal/test/rig/poll"
)

type item struct {
	Product  string `json:"product"`
	Quantity int    `json:"quantity"`
}

var (
	add      = grains.Write[item, int]("Cart", "Add")
	checkOut = grains.Write[struct{}, int]("Cart", "CheckOut")
	coupon   = grains.Write[string, int]("Cart", "ApplyCoupon")
	total    = grains.Read[struct{}, int64]("Cart", "Total")
	reserve  = grains.Write[item, int]("Stock", "Reserve")
	restock  = grains.Write[int, int]("Stock", "Restock")
)

// shop has two kinds. Carts send messages to the stock, which refuses them until it is restocked.
type shop struct {
	stocked  atomic.Bool
	reserved atomic.Int64
	paid     chan struct{} // ends a call of CheckOut
}

func (s *shop) kinds() []*grains.Kind {
	return []*grains.Kind{
		grains.New("Cart",
			grains.OnRead(total, func(a *account, _ *grains.View, _ struct{}) (int64, error) { return a.Cents, nil }),
			grains.OnWrite(add, func(a *account, t *grains.Turn, in item) (int, error) {
				a.Cents += 100
				if in.Product != "" {
					reserve.Send(t, in.Product, in)
				}
				return in.Quantity, nil
			}),
			grains.OnWrite(checkOut, func(_ *account, t *grains.SlowTurn, _ struct{}) (int, error) {
				select {
				case <-s.paid:
				case <-t.Done():
				}
				return 0, nil
			}),
			grains.OnWrite(coupon, func(_ *account, _ *grains.Turn, code string) (int, error) {
				switch code {
				case "":
					return 0, errors.New("the code is empty")
				case "old":
					return 0, failure.Refusal("EXPIRED")
				}
				return 0, nil
			})),
		grains.New("Stock",
			grains.OnWrite(restock, func(*account, *grains.Turn, int) (int, error) { return 0, nil }),
			grains.OnWrite(reserve, func(_ *account, t *grains.Turn, in item) (int, error) {
				switch {
				case t.Key() == "gift-card" || t.Key() == odd:
					return 0, fmt.Errorf("no warehouse has %s", t.Key())
				case !s.stocked.Load():
					return 0, failure.Refusal("SOLD_OUT").Refuse("%s is sold out", in.Product)
				}
				s.reserved.Add(1)
				return 0, nil
			})),
	}
}

// TestKindsPage finds the failing and the slow method, and calls a method with its sample request.
func TestKindsPage(t *testing.T) {
	t.Parallel()
	b, ctx, s := newPage(t), t.Context(), &shop{paid: make(chan struct{})}
	n := openNodes(t, quern.Config{Shards: 8, Kinds: s.kinds()})[0]
	var load sync.WaitGroup
	t.Cleanup(load.Wait)
	load.Go(func() { // ignore errors, because the test checks only what the page shows
		for ctx.Err() == nil {
			_, _ = checkOut.Call(ctx, n, "payer", struct{}{})
		}
	})
	load.Go(func() { // CheckOut lasts for a whole round, so it is the slowest method on any machine
		for rounds := time.Tick(400 * time.Millisecond); ctx.Err() == nil; <-rounds {
			select {
			case s.paid <- struct{}{}:
			case <-ctx.Done():
			}
			for j := range 30 {
				_, _ = total.Call(ctx, n, fmt.Sprint(j), struct{}{})
				_, _ = add.Call(ctx, n, fmt.Sprint(j%10), item{})
				_, _ = total.Call(ctx, n, fmt.Sprint(j), struct{}{})
			}
			for _, code := range []string{"", "old", "old", "new", "new", "new"} {
				_, _ = coupon.Call(ctx, n, "1", code)
			}
		}
	})
	b.Open("http://" + n.HTTPAddr() + "/console/#/kinds")
	b.Shows("#methods tbody", `^Cart\s+ApplyCoupon\s[^A-Z]*% of recent calls[^A-Z]*Cart\s+CheckOut\s[^\n]* ms\s`)
	b.Shows("#kinds tbody", `Stock\s.*Restock`)
	b.audit("kinds")
	b.picture("console-kinds", browser.Screen{Width: laptop.Width, Height: 526, Scheme: "light"})
	b.Use("Calls/s")
	b.Shows("#methods tbody", `^Cart\s+Total\s[^\n]*\s+Cart\s+Add\s`)
	b.Use("Calls/s")
	b.Shows("#methods tbody", `^Cart\s.*Total[^\n]*\s*$`)
	b.Run(`() => [...document.querySelectorAll(".toggles button")].find((b) => b.innerText === "Stock").click()`)
	b.Shows("main", "This kind has had no calls")

	b.Fill("[name=key]", odd)
	b.Use("Open the grain")
	b.choose("method", "Add")
	if got, want := b.Run(`() => document.querySelector("[name=request]").value`), "{\n  \"product\": \"\",\n  \"quantity\": 0\n}"; got != want {
		t.Errorf("the sample request is %q, want %q", got, want)
	}
	b.Use("Call")
	b.Shows("main", `Add returned 0.*Cents\s+100`)
	b.choose("method", "Total")
	b.Use("Call")
	b.Shows(".said", "Total returned 100")
}

// TestStuckMessagesPage filters and pages the stuck messages, and retries and drops many at once.
func TestStuckMessagesPage(t *testing.T) {
	t.Parallel()
	b, s := newPage(t), new(shop)
	n := openNodes(t, quern.Config{Shards: 4, Kinds: s.kinds()})[0]
	order := func(key, product string) {
		_, err := add.Call(t.Context(), n, key, item{product, 1 + len(key)%3})
		must(t, err)
	}
	order("customer-7", "gift-card")
	order(odd, odd)
	for i := range 60 {
		order(fmt.Sprint("customer-", 7*i), []string{"kettle", "teapot", "grinder"}[i%3])
	}
	search := func(text string) {
		t.Helper()
		b.Use("Search")
		b.Shows("main", text)
	}

	b.Open("http://" + n.HTTPAddr())
	b.Shows("main", "Retry or drop the stuck messages")
	b.Use("Retry or drop the stuck messages")
	b.Shows("select[name=kind]", "Stock") // the kinds arrive after the form is drawn
	if got := b.Run(`() => document.querySelector("select[name=kind]").value`); got != "" {
		t.Fatalf("the form has selected the kind %s by itself", got)
	}
	b.choose("status", "failed")
	search("2 messages on this page")
	b.Shows("#stuck", oddText+`\s+Stock\s+failed \d+ times\s+sent [^\n]*\s+Reserve\s+from Cart/`+oddText)
	b.audit("failed messages")
	b.choose("status", "")
	search("50 messages on this page")
	b.Use("Next page")
	b.Shows("main", "12 messages on this page")
	b.Use("First page")
	b.Shows("main", "50 messages on this page")
	b.audit("stuck messages")

	b.Fill("[name=error]", "kettle")
	search("20 messages on this page")
	b.Run(`() => [0, 2].forEach((i) => document.querySelectorAll("#stuck input")[i].click())`)
	b.Shows("main", "2 selected")
	b.picture("console-messages", browser.Screen{Width: laptop.Width, Height: 650, Scheme: "light"})
	b.Use("Drop selected")
	b.Shows("dialog", `Drop 2 messages\?`)
	b.Fill("dialog input", "20")
	b.Use("Drop")
	b.Shows("dialog", "Type 2 to confirm") // a wrong number does not close the dialog
	b.auditAccessibility("confirmation")
	b.Fill("dialog input", "2")
	b.Use("Drop")
	b.Shows("main", "Dropped 2 of 2 messages.*18 messages on this page, 0 selected")

	b.Use("Messages")
	b.Shows("main", "50 messages on this page")
	b.Use("Drop all that match")
	b.Shows("dialog", `Drop 60 messages\?`)
	b.Shows("dialog", "all stuck messages, without any filter")
	b.Use("Cancel")
	b.choose("kind", "Cart")
	b.Use("Search")
	b.Shows(`form[data-key$="kind=Cart"]`, "Search") // the previous results also have 50 messages
	b.Shows("main", "50 messages on this page")
	s.stocked.Store(true)
	b.Use("Retry all that match")
	b.Shows("dialog", `Retry 58 messages\?`)
	b.Shows("dialog", `match the last search: kind "Cart"`)
	b.Use("Retry")
	b.Shows("main", "Sent 58 of 58 messages again.*No stuck messages match")
	b.Use("Messages")
	b.Shows("main", "2 messages on this page")
	b.Use("Select this page")
	b.Shows("main", "2 selected")
	poll.Within(t, patience, "the retried messages are applied", func() bool { return s.reserved.Load() == 58 })
}

// TestBackgroundPages shows and cancels a task and a periodic reminder, and shows a feed's
// subscribers and an entry that a subscriber fails to apply.
func TestBackgroundPages(t *testing.T) {
	t.Parallel()
	var (
		start   = grains.Write[int, int]("Author", "Start")
		digest  = grains.Write[int, int]("Author", "SendDigest")
		deliver = grains.Write[grains.Entry[string], struct{}]("Author", "Deliver")
		render  = grains.NewTask[string, int]("Author", "Render")
		posts   = grains.NewFeed[string]("Author", "posts")
	)
	b, canceled := newPage(t), new(atomic.Bool)
	n := openNodes(t, quern.Config{Shards: 2, Kinds: []*grains.Kind{grains.New("Author",
		grains.OnWrite(start, func(_ *account, t *grains.Turn, _ int) (int, error) {
			render.Start(t, odd, grains.Named("render"))
			digest.Send(t, t.Key(), 7, grains.Named("digest"), grains.Every(time.Hour))
			posts.Subscribe(t, deliver, odd)
			posts.Append(t, odd)
			return 0, nil
		}),
		grains.OnWrite(digest, func(*account, *grains.Turn, int) (int, error) { return 0, nil }),
		grains.OnWrite(deliver, func(*account, *grains.Turn, grains.Entry[string]) (struct{}, error) {
			return struct{}{}, errors.New(odd)
		}),
		grains.OnTask(render, func(t *grains.TaskTurn, _ string) (int, error) {
			<-t.Done()
			canceled.Store(true)
			return 0, t.Err()
		}, func(*account, *grains.Turn, grains.Result[string, int]) error { return nil }),
	).Keeps(posts)}})[0]
	_, err := start.Call(t.Context(), n, "a-writer-with-a-name-that-is-far-too-long-for-a-column", 0)
	must(t, err)
	dropFirst := func(explanation string) {
		b.Run(`() => [...document.querySelectorAll("#messages button")].find((e) => e.innerText === "Drop").focus()`)
		b.Press(browser.EnterKey)
		b.Shows("dialog", explanation)
		b.Use("Drop")
	}

	b.Open("http://" + n.HTTPAddr())
	b.openKey("Author", "a-writer-with-a-name-that-is-far-too-long-for-a-column")
	b.Shows("#messages", `running\s.*Render \(task, attempt 1\).*reminder\s.*SendDigest \(every 1h0m0s\)`)
	b.Shows("#collections", `posts.subscribers\s+subscribers\s+1`)
	b.audit("tasks")
	dropFirst("The task is canceled")
	poll.Within(t, patience, "the task is canceled", canceled.Load)
	b.Shows("#messages tbody", `^reminder`)
	dropFirst("The periodic reminder is canceled")
	b.Shows("main", `Collections[^M]*Call a method`)
	b.Use("posts.subscribers")
	b.Shows("#entries tbody", `Deliver`)
	b.audit("subscribers")

	b.openKey("Author", odd)
	b.Shows("#messages", `failed\s.*feed: posts.*`+oddText)
	b.audit("entry of a feed")
	b.Run(`() => [...document.querySelectorAll("#messages button")].find((e) => e.innerText === "Retry").click()`)
	b.Shows(".said", "^The message is being tried again")
}
