package main

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/grains"
	"github.com/quern-io/quern/grains/grainstest"
)

var (
	none    struct{}
	errDown = errors.New("the provider is down")
)

// newShop returns a world with an event of four seats, which cost 30 euros each.
func newShop(t *testing.T, cards Cards) *grainstest.World {
	t.Helper()
	w := grainstest.New(t, kinds(cards)...)
	must(t, EventAt(w, gala).Open(t.Context(), Event{"Gala", 30_00, make([]Seat, 4)}))
	return w
}

// visitor sends requests to the shop, as a browser would.
type visitor struct {
	*testing.T

	site        http.Handler
	cookie, key string
	seed        string // makes an idempotency key, together with clicks
	clicks      int
}

func logIn(t *testing.T, w *grainstest.World, email string) *visitor {
	t.Helper()
	v := &visitor{T: t, site: site{w}.routes(w.Web), key: digest(email), seed: rand.Text()}
	v.expect("/login", Login{email, "a long secret"}, v.key)
	w.Settle() // the login's task Disconnect could interrupt the next request, which only a page would retry
	return v
}

// post returns the response to a new request.
func (v *visitor) post(path string, request any) string {
	v.Helper()
	v.clicks++
	return v.repeat(path, request)
}

// repeat is like post, but has the idempotency key of the previous request.
func (v *visitor) repeat(path string, request any) string {
	v.Helper()
	body, err := json.Marshal(request)
	must(v.T, err)
	r, got := httptest.NewRequestWithContext(v.Context(), http.MethodPost, path, bytes.NewReader(body)), httptest.NewRecorder()
	r.Header = http.Header{"Content-Type": {"application/json"}, "Cookie": {v.cookie}, "Idempotency-Key": {v.seed + fmt.Sprint(v.clicks)}}
	v.site.ServeHTTP(got, r)
	if cookie, _, _ := strings.Cut(got.Header().Get("Set-Cookie"), ";"); cookie != "" {
		v.cookie = cookie
	}
	return got.Body.String()
}

func (v *visitor) expect(path string, request any, want string) {
	v.Helper()
	if got := v.post(path, request); !strings.Contains(got, want) {
		v.Errorf("%s %v: got %s, want %s", path, request, got, want)
	}
}

func (v *visitor) hold(seats ...int) {
	v.Helper()
	for _, seat := range seats {
		v.expect("/api/Event/Hold?key=gala", seat, "{}")
	}
}

// buy holds seats, buys them, and returns the ID of the order.
func (v *visitor) buy(wallet int64, seats ...int) (id string) {
	v.Helper()
	v.hold(seats...)
	got := v.post("/buy", Purchase{seats, wallet, int64(len(seats))*30_00 - wallet})
	if json.Unmarshal([]byte(got), &id) != nil {
		v.Fatalf("cannot buy %v: %s", seats, got)
	}
	return id
}

// expectSummary waits for the world, and checks its seats, a wallet, and the statuses of all orders.
// It also checks that the customer's copies agree with the orders.
func expectSummary(t *testing.T, w *grainstest.World, customer, want string) {
	t.Helper()
	w.Settle()
	seats, err := EventAt(w, gala).Look(t.Context())
	must(t, err)
	account, err := CustomerAt(w, customer).Look(t.Context())
	must(t, err)
	got := fmt.Sprint(seats.Seats, " ", account.Cents)
	for order, err := range grains.All[Order](t.Context(), w, OrderKind, grains.Range[string]{}) {
		must(t, err)
		got += " " + order.State.Status
		if own := account.Orders[order.Key]; account.Email != "" && own.Status != order.State.Status {
			t.Errorf("the customer has %+v of %+v", own, order.State)
		}
	}
	if got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAHoldExpires(t *testing.T) {
	w := newShop(t, &provider{})
	alice := EventAt(w.As(grains.Caller{User: "alice"}), gala)
	bob := EventAt(w.As(grains.Caller{User: "bob"}), gala)
	must(t, alice.Hold(t.Context(), 0))
	if err := bob.Hold(t.Context(), 0); !errors.Is(err, SeatTaken) {
		t.Errorf("got %v", err)
	}
	w.Advance(holdTime)
	must(t, bob.Hold(t.Context(), 0))
}

func TestHoldsEndTogether(t *testing.T) {
	w := newShop(t, &provider{})
	alice := logIn(t, w, "alice@example.com")
	alice.hold(1)
	w.Advance(holdTime - time.Minute)
	alice.hold(2)
	alice.expect("/api/Event/Look?key=gala", none, fmt.Sprintf(`["free","mine","mine","free"],"Left":%d`, time.Minute))
	w.Advance(time.Minute)
	expectSummary(t, w, alice.key, "[free free free free] 5000")
}

func TestOnlyTheHolderReleasesASeat(t *testing.T) {
	w := newShop(t, &provider{})
	alice, bob := logIn(t, w, "alice@example.com"), logIn(t, w, "bob@example.com")
	alice.buy(0, 0)
	alice.hold(1, 2)
	w.Advance(holdTime / 2)
	alice.post("/api/Event/Release?key=gala", 0)
	bob.post("/api/Event/Release?key=gala", 1)
	alice.post("/api/Event/Release?key=gala", 2)
	expectSummary(t, w, alice.key, "[sold held free free] 5000 paid")

	bob.hold(2)
	w.Advance(holdTime / 2) // the reminders of the sold seat and of the released one would be due
	expectSummary(t, w, alice.key, "[sold free held free] 5000 paid")
}

func TestNobodyHoldsAllSeats(t *testing.T) {
	event := EventAt(grainstest.New(t, NewEventKind()).As(grains.Caller{User: "alice"}), gala)
	must(t, event.Open(t.Context(), Event{Seats: make([]Seat, 2*maxHolds)}))
	for seat := range maxHolds + 1 {
		if err := event.Hold(t.Context(), seat); errors.Is(err, TooMany) != (seat == maxHolds) {
			t.Errorf("seat %d: got %v", seat, err)
		}
	}
}

func TestAPurchaseSurvivesEachCrash(t *testing.T) {
	for _, c := range []struct {
		answer  error
		want    string
		charged int64
	}{
		{nil, "[sold sold free free] 0 paid", 10_00},
		{Declined, "[free free free free] 5000 canceled", 0},
	} {
		for commit := range 20 {
			t.Run(fmt.Sprint(c.answer, "/", commit), func(t *testing.T) {
				cards := &provider{decide: func() error { return c.answer }}
				w := newShop(t, cards)
				alice := logIn(t, w, "alice@example.com")
				alice.hold(0, 1)
				w.Settle()
				w.CrashAt(commit)
				alice.clicks++
				for range 3 { // the page retries
					alice.repeat("/buy", Purchase{[]int{0, 1}, 50_00, 10_00})
				}
				w.Advance(holdTime / 2)
				w.CrashAt(0)
				expectSummary(t, w, alice.key, c.want)
				cards.expect(t, c.charged)
			})
		}
	}
}

func TestARefusedPurchaseChangesNothing(t *testing.T) {
	cards := &provider{}
	w := newShop(t, cards)
	alice, bob := logIn(t, w, "alice@example.com"), logIn(t, w, "bob@example.com")
	alice.hold(0, 1)
	bob.hold(2)
	for _, c := range []struct {
		Purchase

		want string
	}{
		{Purchase{[]int{0, 2}, 0, 60_00}, "NOT_HELD"},
		{Purchase{[]int{0, 3}, 0, 60_00}, "NOT_HELD"},
		{Purchase{[]int{0, 0}, 0, 60_00}, "NOT_HELD"},
		{Purchase{[]int{0, 9}, 0, 60_00}, "NOT_HELD"},
		{Purchase{[]int{0, 1}, 0, 1}, "WRONG_PRICE"},
		{Purchase{[]int{0}, 40_00, -10_00}, "WRONG_PRICE"},
		{Purchase{[]int{0}, -10_00, 40_00}, "WRONG_PRICE"},
		{Purchase{[]int{0}, math.MinInt64, math.MinInt64 + 30_00}, "WRONG_PRICE"},
		{Purchase{}, "WRONG_PRICE"},
		{Purchase{[]int{0, 1}, 60_00, 0}, "NO_FUNDS"},
	} {
		alice.expect("/buy", c.Purchase, `"refusal":"`+c.want)
	}
	expectSummary(t, w, alice.key, "[held held held free] 5000")
	cards.expect(t, 0)
}

// A browser may send an idempotency key again after Quern has forgotten it.
func TestAnOrderIsPlacedOnce(t *testing.T) {
	w := newShop(t, &provider{decide: func() error { return Declined }})
	alice := logIn(t, w, "alice@example.com")
	alice.buy(0, 0)
	first := alice.clicks
	w.Advance(72 * time.Hour)
	alice.hold(0)
	alice.clicks = first
	if got := alice.repeat("/buy", Purchase{[]int{0}, 0, 30_00}); !strings.Contains(got, "REPEATED") {
		t.Errorf("got %s", got)
	}
	expectSummary(t, w, alice.key, "[held free free free] 5000 canceled")
}

func TestTheWalletAloneNeedsNoCard(t *testing.T) {
	w := newShop(t, &provider{decide: func() error { return Declined }})
	alice := logIn(t, w, "alice@example.com")
	alice.buy(30_00, 0)
	expectSummary(t, w, alice.key, "[sold free free free] 2000 paid")
}

// flaky returns a provider that is down until the test sets isUp.
func flaky(isUp *atomic.Bool) *provider {
	return &provider{decide: func() error {
		if !isUp.Load() {
			return errDown
		}
		return nil
	}}
}

func TestACanceledCheckoutRefundsTheCard(t *testing.T) {
	var isUp atomic.Bool
	cards := flaky(&isUp)
	w := newShop(t, cards)
	alice := logIn(t, w, "alice@example.com")
	id := alice.buy(50_00, 0, 1)
	expectSummary(t, w, alice.key, "[sold sold free free] 0 paying")
	_, err := CheckoutAt(w, id).Cancel(t.Context(), "an operator has given up")
	must(t, err)
	isUp.Store(true) // the charge has begun, so it runs to its end
	w.Advance(time.Hour)
	expectSummary(t, w, alice.key, "[free free free free] 5000 canceled")
	cards.expect(t, 0)
}

func TestCustomersAreKeptApart(t *testing.T) {
	w := newShop(t, &provider{})
	alice, bob := logIn(t, w, "alice@example.com"), logIn(t, w, "bob@example.com")
	id := alice.buy(30_00, 0)
	bob.hold(1)
	copycat := *alice // has the idempotency key of her purchase
	copycat.cookie = bob.cookie
	if got := copycat.repeat("/buy", Purchase{[]int{1}, 30_00, 0}); strings.Contains(got, id) || strings.Contains(got, "reason") {
		t.Errorf("got %s, want an order other than %s", got, id)
	}
	alice.expect("/api/Customer/Look?key="+alice.key, none, id)
	for _, path := range []string{
		"Customer/Look?key=" + alice.key, "Customer/LogOut?key=" + alice.key, "Customer/Leave?key=" + alice.key,
		"Customer/Pay?key=" + bob.key, "Customer/Appoint?key=" + bob.key, "Event/Sell?key=gala", "Event/Open?key=other",
		"Order/Place?key=" + id, "Checkout/Status?key=" + id, "Checkout/Cancel?key=" + id,
	} {
		bob.expect("/api/"+path, none, "DENIED")
	}
	alice.hold(2)
	if got := bob.post("/api/Event/Look?key=gala", none); strings.Contains(got, alice.key) {
		t.Errorf("the seat map names another customer: %s", got)
	}
	bob.expect("/login", Login{" Alice@example.com", "another secret"}, "BAD_LOGIN")
	bob.expect("/login", Login{"carol@example.com", "short"}, "BAD_LOGIN")
	for _, bob.cookie = range []string{strings.Replace(bob.cookie, bob.key, alice.key, 1), "session=:", ""} {
		bob.expect("/buy", Purchase{[]int{2}, 0, 30_00}, "UNAUTHENTICATED")
	}
}

func TestOnlyOrganizersSeeTheTotals(t *testing.T) {
	w := newShop(t, &provider{})
	must(t, CustomerAt(w, digest("bob@example.com")).Appoint(t.Context(), true)) // anyone could open this account
	alice, bob := logIn(t, w, "alice@example.com"), logIn(t, w, "bob@example.com")
	alice.buy(50_00, 0, 1)
	bob.buy(0, 2)
	w.Settle()
	alice.expect("/api/Customer/Sales?key="+alice.key, none, `{"Organizer":false}`)
	must(t, CustomerAt(w, alice.key).Appoint(t.Context(), true))
	for name, sum := range map[string]int{"seats": 3, "wallet": 50_00, "card": 40_00} {
		alice.expect("/api/Customer/Sales?key="+alice.key, none, fmt.Sprintf(`{"Status":"paid","Name":%q,"Amount":0},"Count":2,"Sum":%d}`, name, sum))
	}
	bob.expect("/api/Customer/Sales?key="+alice.key, none, "DENIED")
	bob.expect("/api/Customer/Sales?key="+bob.key, none, `{"Organizer":false}`)
	bob.cookie = ""
	bob.expect("/api/Customer/Sales?key="+alice.key, none, "UNAUTHENTICATED")
}

// mentions returns the kinds whose states have a text. The state of a run names the user who has started it.
func mentions(t *testing.T, w *grainstest.World, text string) (found []grains.Name) {
	t.Helper()
	for _, kind := range kinds(&provider{}) {
		for m, err := range grains.All[json.RawMessage](t.Context(), w, kind.Name(), grains.Range[string]{}) {
			must(t, err)
			if strings.Contains(m.Key+string(*m.State), text) {
				found = append(found, kind.Name())
			}
		}
	}
	return found
}

func TestLeavingErasesTheCustomer(t *testing.T) {
	for commit := range 12 {
		t.Run(fmt.Sprint(commit), func(t *testing.T) {
			var isUp atomic.Bool
			cards := flaky(&isUp)
			w := newShop(t, cards)
			alice := logIn(t, w, "alice@example.com")
			must(t, CustomerAt(w, alice.key).Appoint(t.Context(), true))
			ids := []string{alice.buy(30_00, 0), alice.buy(0, 1)}
			alice.hold(2)
			if got := fmt.Sprint(mentions(t, w, alice.key)); got != "[Event Customer Checkout Checkout]" {
				t.Errorf("before the erasure, %s name the customer", got)
			}
			alice.expect("/api/Customer/Leave?key="+alice.key, none, "{}")
			w.Advance(5 * time.Second) // the erasure must wait for the second checkout
			alice.expect("/login", Login{"alice@example.com", "a long secret"}, "BAD_LOGIN")
			isUp.Store(true)
			w.CrashAt(commit)
			w.Advance(holdTime / 2)
			w.CrashAt(0)

			expectSummary(t, w, alice.key, "[sold sold free free] 0 paid paid")
			cards.expect(t, 30_00)
			if found := append(mentions(t, w, alice.key), mentions(t, w, "alice")...); len(found) > 0 {
				t.Errorf("%v still name the customer", found)
			}
			for _, id := range ids {
				if s, err := CheckoutAt(w, id).Status(t.Context()); s.Phase != "" || err != nil {
					t.Errorf("the run %s is %s, %v; want none", id, s.Phase, err)
				}
			}
			again := logIn(t, w, "alice@example.com")
			again.expect("/api/Customer/Look?key="+alice.key, none, `"Orders":{}`)
			again.expect("/api/Customer/Sales?key="+alice.key, none, `{"Organizer":false}`)
		})
	}
}

func TestTypes(t *testing.T) {
	grainstest.CheckTypes(t, "testdata/types.json", kinds(&provider{})...)
}
